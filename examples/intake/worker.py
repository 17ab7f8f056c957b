"""The program that each process of the service runs: ``python -m examples.intake.worker NAME``.

``INTAKE_API`` is the URL of the outside API, and ``INTAKE_DATABASE`` is the path of the SQLite file.
"""

from __future__ import annotations

import argparse
import os
from pathlib import Path

import httpx

from agentbus import Agent, Context, on, run
from agentbus.detection import Alarms, Incident

from .documents import Documents
from .store import Store
from .vendors import Vendors


class Pager(Agent):
    """Logs the incidents. A real service would page somebody."""

    @on(Incident, durable="pager")
    async def page(self, incident: Incident, ctx: Context) -> None:
        ctx.log.warning("incident", metric=incident.metric, state=incident.state, value=incident.value)


def create_agents(http: httpx.AsyncClient, store: Store) -> list[Agent]:
    return [Alarms(handlers=True), Pager(), Documents(Vendors(http), store)]


def main() -> None:
    """Host a copy of the service, until SIGTERM."""
    parser = argparse.ArgumentParser(prog="python -m examples.intake.worker", description=__doc__)
    parser.add_argument("name", help="the node's name")
    parser.add_argument("--url", help="the broker (default: AGENTBUS_URL, or else the embedded nats-server)")
    options = parser.parse_args()
    http = httpx.AsyncClient(base_url=os.environ["INTAKE_API"], trust_env=False)
    agents = create_agents(http, Store(Path(os.environ["INTAKE_DATABASE"])))
    run(*agents, url=options.url, name=options.name, healing=True)


if __name__ == "__main__":
    main()

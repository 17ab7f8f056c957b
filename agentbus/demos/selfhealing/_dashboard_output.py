"""Show a run of the self-healing demo on the dashboard, for ``--dashboard``. This needs the extra ``web``.

The dashboard finds the faults of nodes by itself. The demo adds what no node publishes: which fault it has injected,
and the outage of a broker.
"""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from agentbus import Node
from agentbus.monitoring._dashboard import Dashboard

from ._broker_cluster import Brokers
from ._event_recorder import HealingScreen, RunRecorder
from ._run_settings import REALM
from ._timeline import RunEvent, RunEventKind


class DashboardScreen:
    """Adds the demo's own steps to the dashboard, and passes every event on to `screen`."""

    def __init__(self, dashboard: Dashboard, screen: HealingScreen) -> None:
        self.link = dashboard.link.replace("/?", "/nodes?")
        self._incidents, self._screen = dashboard.facts.incidents, screen
        self._broker = ""  # the broker that is down

    def show(self, recorder: RunRecorder, event: RunEvent) -> None:
        step, now_s = self._incidents.step, time.time()
        match event.what:
            case RunEventKind.INJECTED:
                step(event.about, "injected", f"by the demo: {event.text}", "", now_s)
                self._broker = event.about if event.text == "broker" else ""
            case RunEventKind.LINK_LOST if self._broker:
                step(self._broker, "detected", "connection lost", event.who, now_s)
            case RunEventKind.LINK_BACK if self._broker:
                step(self._broker, "healing", "reconnected to another broker", event.who, now_s)
            case RunEventKind.LIFTED if event.text == "broker":
                step(event.about, "healed", "the broker runs again", "", now_s)
                self._broker = ""
            case _:
                pass
        self._screen.show(recorder, event)


@asynccontextmanager
async def open_dashboard(place: Brokers, folder: Path, screen: HealingScreen) -> AsyncGenerator[DashboardScreen]:
    """Serve a read-only dashboard on a free port. Its token is deleted with the run's folder."""
    identity = place.operator("dashboard")
    node = Node(identity=identity) if identity else Node(place.cluster.url, realm=REALM, name="dashboard")
    async with node, Dashboard(node, identity=identity, read_only=True, folder=folder / "dashboard") as dashboard:
        yield DashboardScreen(dashboard, screen)

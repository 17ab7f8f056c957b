"""The program of one node: ``python -m bench.failover.member ROLE ...``. It restarts through `agentbus.run`."""

from __future__ import annotations

import argparse
from functools import partial

from agentbus import run
from agentbus.faults import LYING
from agentbus.healing import Action, Healing, Known, Policy, Quarantine, Trouble, on_fault
from agentbus.security import Identity

from .agents import Buyer, Cab, Cheat, Inspector, Till

CABS = {"cab": Cab, "cheat": Cheat, "broken": partial(Cab, broken=True)}
WITHOUT_RESTARTS = "--without-restarts"


class QuarantineOnly(Policy):
    """Leaves a liar running, so that later jobs are offered to a quarantined bidder."""

    @on_fault(LYING)
    def lying(self, fault: Trouble, known: Known) -> list[Action]:
        return [Quarantine()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("role", choices=["till", *CABS])
    parser.add_argument(WITHOUT_RESTARTS, action="store_true")
    for option in ("--url", "--node-name", "--identity"):
        parser.add_argument(option)
    asked = parser.parse_args()
    identity = Identity.load(asked.identity) if asked.identity else None
    host = partial(run, url=asked.url, name=asked.node_name, identity=identity)
    if asked.role == "till":
        host(Till())
    else:
        inspector, policy = Inspector(), QuarantineOnly() if asked.without_restarts else None
        buyers = [Buyer()] if asked.role == "cab" else []  # A node cannot accuse its own agents.
        host(CABS[asked.role](), inspector, *buyers, healing=Healing(policy=policy, reproducers={LYING: inspector}))


if __name__ == "__main__":
    main()

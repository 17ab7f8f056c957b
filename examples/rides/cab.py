"""The program that each of the four processes runs: ``python -m examples.rides.cab NAME``."""

from __future__ import annotations

import argparse

from agentbus import run
from agentbus.faults import LYING
from agentbus.healing import Healing

from .agents import Cab, CompetitiveCab, CooperativeCab, Distance, HybridCab, Inspector, Ride, Till


class Cheat(CooperativeCab):
    """Underbids every honest cab, and has a meter that shows twice the distance."""

    def cost(self, ride: Ride) -> float:
        return 50 * ride.km

    def meter(self, km: int) -> Distance:
        return Distance(km=2 * km)


CABS: dict[str, Cab] = {
    "cooperative": CooperativeCab(stand=0),
    "competitive": CompetitiveCab(stand=5),
    "hybrid": HybridCab(stand=10),
    "cheat": Cheat(stand=5),
}


def main() -> None:
    """Host one cab, an inspector and a copy of the till, until SIGTERM."""
    parser = argparse.ArgumentParser(prog="python -m examples.rides.cab", description=__doc__)
    parser.add_argument("name", choices=CABS)
    parser.add_argument("--url", help="the broker (default: AGENTBUS_URL, or else the embedded nats-server)")
    options = parser.parse_args()
    inspector = Inspector()
    healing = Healing(reproducers={LYING: inspector})
    run(CABS[options.name], inspector, Till(), url=options.url, name=options.name, healing=healing)


if __name__ == "__main__":
    main()

"""One process of the shop or the counters, which can kill or freeze itself inside a commit.

A signal from outside would rarely arrive between the two steps of a commit. The benchmark therefore creates a trap
file, whose name contains a point of the commit and a signal. At that point, the process deletes the file and signals
itself.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from signal import SIGKILL, SIGSTOP, Signals, raise_signal
from typing import Any

from agentbus import run
from agentbus.entities import _commits
from agentbus.entities._store import EntityStore
from agentbus.security import Identity

from .counter import Counters
from .shop import Accounts, Orders

BEFORE, BETWEEN, AFTER = "before", "between", "after"
"""The points of a commit, relative to its two steps: writing the states, and sending the events."""
STORED = "stored"
"""The point after the states were written, and before the replies are sent, even in a commit without events."""
COUNTERS = "--counters"
WITHOUT_MARKER = "--without-marker"


def trap_file(prefix: Path, point: str, signal: Signals) -> Path:
    return Path(f"{prefix}.{point}.{signal.name}")


def _install_traps(prefix: Path) -> None:
    write, send = EntityStore.write, EntityStore.send

    def reach(point: str) -> None:
        for signal in (SIGKILL, SIGSTOP):
            if (trap := trap_file(prefix, point, signal)).exists():
                trap.unlink()
                raise_signal(signal)

    async def trapped_write(self: EntityStore, changes: Any) -> Any:
        reach(BEFORE)
        result = await write(self, changes)
        reach(STORED)
        return result

    async def trapped_send(self: EntityStore, events: Any, markers: Any) -> Any:
        if events:
            reach(BETWEEN)
        result = await send(self, events, markers)
        if events:
            reach(AFTER)
        return result

    EntityStore.write, EntityStore.send = trapped_write, trapped_send


def _never_sent(marker: object, commit: object) -> bool:
    return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("traps", type=Path, help="the prefix of this process's trap files")
    parser.add_argument(WITHOUT_MARKER, action="store_true")
    parser.add_argument(COUNTERS, action="store_true")
    for option in ("--url", "--node-name", "--identity"):
        parser.add_argument(option)
    asked = parser.parse_args()
    _install_traps(asked.traps)
    if asked.without_marker:
        _commits.was_sent = _never_sent
    identity = Identity.load(asked.identity) if asked.identity else None
    agents = [Counters()] if asked.counters else [Orders(), Accounts()]
    run(*agents, url=asked.url, name=asked.node_name, identity=identity)


if __name__ == "__main__":
    main()

"""The command ``python -m examples.rides``. See `examples.rides`.

The exit status is 0 if the till is exact, 1 if it is not or the run fails, 2 for invalid options and 130 after Ctrl-C.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import aclosing, redirect_stderr
from signal import SIGHUP, SIGINT, SIGTERM
from typing import TextIO

import examples.rides
from agentbus import AgentBusError, Node
from agentbus.faults import LYING
from agentbus.healing import Healing
from agentbus.observability import configure

from .agents import Dispatcher, Inspector, Total
from .faults import Story, Verdicts
from .processes import Fleet, broker
from .riders import Riders

LIMIT_S = 120.0
"""Seconds after which a run counts as stuck."""


async def run_market(riders: Riders, log: TextIO) -> Total:
    """Run the broker, the cabs and the riders' own node through all faults, and return the till's count."""
    task = asyncio.current_task()
    assert task is not None
    for signal in (SIGINT, SIGTERM, SIGHUP):  # The cancellation stops the child processes.
        asyncio.get_running_loop().add_signal_handler(signal, task.cancel)
    inspector, verdicts = Inspector(), Verdicts()
    healing = Healing(reproducers={LYING: inspector})
    async with (
        asyncio.timeout(LIMIT_S),
        broker(log) as url,
        aclosing(Fleet(url, log)) as fleet,
        Node(url, name="riders", agents=[Dispatcher(), inspector, verdicts], healing=healing) as node,
    ):
        return await Story(node, fleet, riders, verdicts).run()


def compare(riders: Riders, till: Total) -> bool:
    """Print both counts, and return whether they are equal."""
    rides, cents = len(riders.fares), sum(fare.cents for fare in riders.fares)
    by_cab = Counter(fare.cab for fare in riders.fares)
    exact = (till.rides, till.cents) == (rides, cents)
    print(f"\nRides by cab: {', '.join(f'{cab} {count}' for cab, count in by_cab.most_common())}.")
    print(f"Failed orders: {riders.failed}.")
    print(f"The riders paid {cents} cents for {rides} rides.")
    print(f"The till booked {till.cents} cents for {till.rides} rides.")
    print("The till is exact." if exact else "The till is WRONG.")
    return exact


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m examples.rides", description=examples.rides.__doc__)
    parser.add_argument("--log", default=os.devnull, metavar="FILE", help="append the logs of all processes to FILE")
    options = parser.parse_args(arguments)
    configure("info")
    riders = Riders()
    try:
        with open(options.log, "a", buffering=1, encoding="utf-8") as log, redirect_stderr(log):
            till = asyncio.run(run_market(riders, log))
    except (KeyboardInterrupt, asyncio.CancelledError):
        return 130
    except (AgentBusError, OSError) as error:
        print(f"The run failed with {error!r}. Use --log FILE to see the logs.", file=sys.stderr)
        return 1
    return 0 if compare(riders, till) else 1


if __name__ == "__main__":
    sys.exit(main())

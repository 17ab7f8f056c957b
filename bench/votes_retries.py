"""Repeat proposals while the proposer's link and the clerk fail, and count how often each proposal is enacted.

Run ``python -m bench.votes_retries``. The broker is a real nats-server. The clerk has its own process, which is killed
and started again. The proposer's link runs through a proxy, which stalls and then either delivers or drops its bytes.
The reference is the same program without ``id=``. The exit status is 1 if the figure is missed.

There are 200 proposals, ten link failures and ten kills. With ``id=``, each proposal must be enacted once, in one
order. Without it, many are enacted more than once.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from agentbus import Node
from agentbus.errors import DeadlineExceeded, NoResponders
from agentbus.ledger import Folder, Witness
from agentbus.observability._log_setup import configure
from agentbus.testing import Cluster
from agentbus.testing._nats_cluster import free_ports
from agentbus.votes import Clerk, propose
from harness.site_network import HOST, PatientNode, Uplink
from harness.waiting import poll_until

from ._harness.processes import child
from .child import Channel
from .votes import KEYS, LOG, SIGNERS, Agreeing, Choice, charter_of

CHARTER = charter_of(4, 3)
AT_ONCE = 8
PATIENCE_S = 2.0
"""Seconds after which the proposer abandons a call and repeats it."""
FAULT_EVERY = 10
"""The number of answered proposals between two faults."""
DEADLINE_S = 900.0


async def serve_clerk(channel: Channel, url: str, folder: str) -> dict[str, Any]:
    """Run the clerk until its process is killed."""
    async with PatientNode(url, agents=[Clerk(CHARTER, Folder(folder), LOG)]):
        channel.ready()
        return await channel.told(timeout_s=DEADLINE_S)


class Trial:
    """One proposer, and the faults that disturb it.

    Attributes:
        numbers: The number of the decision that the proposer received, by the proposed value.
        counts: How many calls and faults of each kind there were.
    """

    def __init__(self, proposals: int, *, with_ids: bool) -> None:
        self.numbers: dict[int, int] = {}
        self.counts = Counter[str]()
        self._values = iter(range(proposals))
        self._with_ids = with_ids
        self._rng = random.Random(1)

    async def make_proposals(self, node: Node) -> None:
        for value in self._values:
            chosen = f"choice-{value}" if self._with_ids else None
            while value not in self.numbers:
                self.counts["calls"] += 1
                with suppress(NoResponders, DeadlineExceeded, TimeoutError):
                    async with asyncio.timeout(PATIENCE_S):
                        decision = await propose(node, CHARTER, Choice(value=value), key=KEYS[0], id=chosen)
                    self.numbers[value] = decision.number

    async def cause_faults(self, url: str, folder: Path, link: Uplink) -> None:
        """Run the clerk, and cause one fault after another."""
        while True:
            options = {"url": url, "folder": str(folder)}
            async with child("bench.votes_retries:serve_clerk", options, deadline_s=DEADLINE_S) as clerk:
                await clerk.expect("ready")
                await self._wait_for_progress()
                link.silence()
                await asyncio.sleep(PATIENCE_S + 0.5)
                if self._rng.random() < 0.5:
                    link.cut()
                    await asyncio.sleep(0.1)
                link.restore()
                self.counts["link failures"] += 1
                await self._wait_for_progress()
                await clerk.kill()
                self.counts["kills of the clerk"] += 1

    async def _wait_for_progress(self) -> None:
        goal = (self.counts["link failures"] + self.counts["kills of the clerk"] + 1) * FAULT_EVERY - FAULT_EVERY // 2
        await poll_until(lambda: len(self.numbers) >= goal, DEADLINE_S, 0.005)
        await asyncio.sleep(self._rng.uniform(0, 0.02))


async def measure(proposals: int, *, with_ids: bool) -> bool:
    """Run one trial and print its result. Return whether each proposal was enacted exactly once, in one order."""
    trial, voters = Trial(proposals, with_ids=with_ids), [Agreeing(CHARTER, key) for key in KEYS[:3]]
    with tempfile.TemporaryDirectory() as folder:
        agents = {
            name: Witness(Folder(Path(folder, name)), key, logs=[CHARTER.log], new=True)
            for name, key in SIGNERS.items()
        }
        members = {f"m{number}": voter for number, voter in enumerate(voters)}
        async with Cluster(1) as cluster, PatientNode(cluster.url, agents={**agents, **members}) as hall:
            link = Uplink(free_ports(1)[0], urlsplit(cluster.url).port or 0)
            await link.open()
            url = cluster.url.rpartition(HOST)[0] + f"{HOST}:{link.port}"
            async with PatientNode(url) as node, asyncio.TaskGroup() as tasks:
                faults = tasks.create_task(trial.cause_faults(cluster.url, Path(folder, "log"), link))
                await asyncio.gather(*(trial.make_proposals(node) for _ in range(AT_ONCE)))
                last = await propose(hall, CHARTER, Choice(value=-1), key=KEYS[0])
                await poll_until(lambda: all(voter.enacted >= last.number for voter in voters))
                faults.cancel()
                link.restore()
            await link.close()
    histories = [[entry for entry in voter.history if entry[0] < last.number] for voter in voters]
    enacted = Counter(value for _, value in histories[0])
    repeated, missing = sum(times > 1 for times in enacted.values()), proposals - len(enacted)
    orders = len(set(map(tuple, histories)))
    wrong = len({(number, value) for value, number in trial.numbers.items()} - set(histories[0]))
    print(
        f"{proposals} proposals {'with' if with_ids else 'without'} id=: {repeated} enacted more than once, {missing} "
        f"never, {orders} order among {len(voters)} voters, {wrong} wrong answers "
        f"({', '.join(f'{count} {what}' for what, count in trial.counts.items())})",
        flush=True,
    )
    return (repeated, missing, orders, wrong) == (0, 0, 1, 0)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--proposals", type=int, default=200, help="the number of proposals")
    proposals = parser.parse_args().proposals
    configure("critical")
    met = asyncio.run(measure(proposals, with_ids=True))
    asyncio.run(measure(proposals, with_ids=False))
    print(f"required with id=: each is enacted at most once, in one order: {'ok' if met else 'MISSED'}")
    return 0 if met else 1


if __name__ == "__main__":
    sys.exit(main())

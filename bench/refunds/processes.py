"""Runs refunds in three processes, on three servers with identities, while processes and servers fail."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM

from agentbus._concurrency._tasks import background
from agentbus.conversations import ScriptedServer

from ..failover.figure import Figure
from ..failover.fleet import NODES, Fleet, Setup, fleet, until
from .member import BACK_OFFICE
from .people import Customers, figures
from .shop import scripted

MEMBER = "bench.refunds.member"
SETUP = Setup(servers=3, entities=("accounts",), agents=("assistant", "till", "approvals"))
BACK, FIRST, SECOND = NODES[:3]
FAULTS = (
    (SIGKILL, (FIRST,)),
    (SIGKILL, (BACK,)),
    (SIGTERM, (SECOND,)),
    (SIGKILL, ()),
    (SIGKILL, (FIRST, SECOND)),
    (SIGTERM, (BACK,)),
    (SIGSTOP, (SECOND,)),
    (SIGKILL, ()),
    (SIGTERM, (FIRST, SECOND)),
    (SIGKILL, (BACK, FIRST, SECOND)),
)
"""Each signal with the nodes that receive it. Without nodes, a server is killed."""
OUTAGE_S = 20.0
"""The duration of a freeze, and of a server's absence. It is long enough for a takeover."""
START_S = 300.0
"""On a busy machine, importing a framework can take minutes."""


async def _start(shop: Fleet, arguments: Mapping[str, Sequence[str]]) -> None:
    await asyncio.gather(*(shop.start(name, MEMBER, *each, patience_s=START_S) for name, each in arguments.items()))


async def _cause_fault(shop: Fleet, number: int, arguments: Mapping[str, Sequence[str]]) -> None:
    signal, names = FAULTS[number % len(FAULTS)]
    if not names:
        shop.server.kill(number % SETUP.servers)
        await asyncio.sleep(OUTAGE_S)
        await shop.server.restart(number % SETUP.servers)
    for name in names:
        shop.members[name].send_signal(signal)
    if signal == SIGSTOP:
        await asyncio.sleep(OUTAGE_S)
        for name in names:
            shop.members[name].send_signal(SIGCONT)
    else:
        await asyncio.gather(*map(shop.reap, names))
        await _start(shop, {name: arguments[name] for name in names})


async def _next_payment(bank: Path) -> None:
    size = bank.stat().st_size  # noqa: ASYNC240 - a local file
    await until(lambda: bank.stat().st_size > size)


async def in_processes(folder: Path, *, framework: str, refunds: int, faults: int) -> list[Figure]:
    bank = folder / f"bank-{framework}.txt"
    bank.touch()
    async with fleet(folder, identities=True, setup=SETUP) as shop, ScriptedServer(scripted) as model:
        customers = Customers(shop.caller, Random(0))
        shared = str(bank), model.url, customers.approver.pair.public
        arguments = {BACK: (BACK_OFFICE, *shared), FIRST: (framework, *shared), SECOND: (framework, *shared)}
        await _start(shop, arguments)
        async with background(customers.approver.run(shop.caller), "approver"):
            async with asyncio.TaskGroup() as tasks:
                for number in range(faults):
                    for order in range(number * refunds // faults, (number + 1) * refunds // faults):
                        tasks.create_task(customers.ask(order, within_s=5.0))
                    await _next_payment(bank)
                    await _cause_fault(shop, number, arguments)
            await asyncio.sleep(OUTAGE_S)  # A late repetition would show in this time.
        audited = await customers.audit([line.split() for line in bank.read_text().splitlines()])
    return [Figure("faults", faults), *figures(audited)]

"""``python -m bench.hire [PART...]``: the cost and the safety of paid services, each compared with a reference.

* ``overhead``: a call of ten chunks on an open tab, against the same call without a price;
* ``kills``: 2,000 calls while the seller and the ledger's writer are killed, against the buyer's own count;
* ``debt``: what a killed buyer and a buyer that never pays receive for free, against the credit;
* ``funds``: what a seller earns from a buyer whose money runs out, against the price of its work;
* ``wasm``: protein alignment in the sandbox, against ``clang -O3`` (needs clang and wasi-libc);
* ``checking``: the work and the wrong results of adaptive checking with two cheats, simulated.

The seller and the ledger run in their own processes, on an embedded nats-server. The exit status is 1 if a bar is
missed.

In ``kills``, the counts must be equal and the audit must pass. A debt may not exceed the seller's `credit`. WebAssembly
runs with fuel, and is slower than native code. ``checking`` gives 10,000 chunks to eight providers, with 20 seeds.
"""

from __future__ import annotations

import asyncio
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random
from statistics import mean, median

from agentbus import Agent, AgentBusError, Context, Message, Node, Refused, on_start, rpc
from agentbus.agents._request_and_gather import Speaker
from agentbus.hire import EscrowPayments, Payment, Tab, TabTerms, hire, listings, priced, run_wasm
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.observability._log_setup import configure
from examples.alignment import build, random_protein

from .checking import simulate


class Paid(Message, package="bench.hire"):
    text: str


class Free(Message, package="bench.hire"):
    text: str


WORD = Paid(text="word")
CALL, BYTE = 5, 2
PART_PRICE = BYTE * WORD.ByteSize()
CREDIT = 200 * (CALL + 10 * PART_PRICE)
missed: list[str] = []


class Seller(Agent):
    @on_start
    async def open_account(self, ctx: Context) -> None:
        await EscrowClient(ctx).open("seller-opens", "seller")

    @rpc(Paid, Paid)
    @priced(call=CALL, byte=BYTE, credit=CREDIT)
    async def paid(self, asked: Paid, ctx: Context) -> AsyncIterator[Paid]:
        for _ in range(10):
            yield Paid(text=asked.text)

    @rpc(Free, Paid)
    async def free(self, asked: Free, ctx: Context) -> AsyncIterator[Paid]:
        for _ in range(10):
            yield Paid(text=asked.text)


class Reader(Agent):
    delivered = 0

    @on_start
    async def open_account(self, ctx: Context) -> None:
        await EscrowClient(ctx).open(f"{ctx.me}-opens", ctx.me)

    @rpc(Paid, Paid)
    @priced(call=7)
    async def read(self, asked: Paid, ctx: Context) -> Paid:
        self.delivered += 7
        return asked


class NeverPays(EscrowPayments):
    async def pay(self, speaker: Speaker, tab: TabTerms, previous: Payment, total: int) -> Payment:
        return Payment(previous.number + 1, total)


def show(what: str, value: str, reference: str, bar: str, met: bool) -> None:
    print(f"{what}: {value} (reference: {reference}; bar: {bar}) {'ok' if met else 'MISSED'}", flush=True)
    if not met:
        missed.append(what)


async def child(role: str) -> None:
    agents = {"seller": {"seller": Seller()}, "ledger": {f"ledger-{os.getpid()}": EscrowLedger(issuer="bank")}}
    async with Node(name="victim" if role == "victim" else None, agents=agents.get(role, {})) as node:
        if role != "victim":
            print("ready", flush=True)
            await node.run()
            return
        async with hire(node, (await listings(node, Paid, to="seller"))[0], limit=10**9) as tab:
            print("ready", flush=True)
            while True:
                print(await call(tab), flush=True)


class Children:
    """The processes of one realm."""

    def __init__(self) -> None:
        self.running: dict[str, asyncio.subprocess.Process] = {}

    async def start(self, role: str) -> asyncio.StreamReader:
        command = (sys.executable, "-m", "bench.hire", "--child", role)
        process = self.running[role] = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"
        return process.stdout

    async def kill(self, role: str) -> None:
        process = self.running.pop(role)
        process.kill()
        await process.wait()


@asynccontextmanager
async def market() -> AsyncGenerator[tuple[Node, Children]]:
    children = Children()
    try:
        async with Node(name="bank") as bank, Node(name="buyer") as node:
            await children.start("ledger")
            await children.start("seller")
            for name in ("buyer", "victim"):
                async with Node(name=name) as owner:
                    await EscrowClient(owner).open(f"{name}-opens", name)
                await EscrowClient(bank).transfer(f"{name}-in", "bank", name, 10**9)
            yield node, children
    finally:
        for role in list(children.running):
            await children.kill(role)


async def call(tab: Tab, *ignored: type[AgentBusError]) -> int:
    """Make one call, and return the price of what arrived."""
    parts = 0
    with suppress(*ignored):
        async with tab.stream(WORD, Paid, idle_s=20.0 if Refused in ignored else 2.0) as answer:
            async for _ in answer:
                parts += 1
    return CALL + parts * PART_PRICE if parts else 0


async def overhead(node: Node) -> None:
    times: dict[bool, list[float]] = {False: [], True: []}
    question = Free(text="word")
    async with hire(node, (await listings(node, Paid, to="seller"))[0], limit=10**9) as tab:
        for paid in (False, True) * 15:
            began = time.perf_counter()
            for _ in range(200):
                async with tab.stream(WORD, Paid) if paid else node.stream(question, Paid, to="seller") as answer:
                    async for _ in answer:
                        pass
            times[paid].append((time.perf_counter() - began) * 1e3 / 200)
    ratio = median(paid / free for free, paid in zip(times[False], times[True], strict=True))
    value = f"{median(times[True]):.3f} ms, {ratio:.2f}x"
    show("a call of ten chunks on a tab", value, f"{median(times[False]):.3f} ms free", "1.3x", ratio <= 1.3)


async def kills(node: Node, children: Children) -> None:
    async def replace(role: str) -> None:
        await asyncio.sleep(0.01)  # calls are under way
        await children.kill(role)
        await children.start(role)

    escrow, counted = EscrowClient(node), 0
    before = await escrow.balance("seller")
    async with hire(node, (await listings(node, Paid, to="seller"))[0], limit=10**9) as tab:
        for round_ in range(10):
            replacing, answered = asyncio.create_task(replace(("seller", "ledger")[round_ % 2])), 0
            while answered < 200:
                price = await call(tab, AgentBusError)
                counted, answered = counted + price, answered + bool(price)
                await asyncio.sleep(0 if price else 0.05)
            await replacing
    earned, sound = await escrow.balance("seller") - before, (await audit(node.transport)).sound
    value = f"paid {tab.paid}, earned {earned}, audit {'sound' if sound else 'unsound'}"
    show("2,000 calls with ten kills", value, f"{counted} arrived", "equal", sound and tab.paid == earned == counted)


async def debt(node: Node, children: Children) -> None:
    escrow = EscrowClient(node)
    before, lines = await escrow.balance("victim"), await children.start("victim")
    got = sum([int(await lines.readline()) for _ in range(390)])
    await children.kill("victim")
    got += sum(map(int, (await lines.read()).split()))
    owed = got - (before - await escrow.balance("victim"))
    show("debt of a killed buyer", str(owed), f"credit {CREDIT}", "not more", owed <= CREDIT)

    async with hire(node, (await listings(node, Paid, to="seller"))[0], limit=10**9, payments=NeverPays()) as tab:
        owed = 0
        while price := await call(tab, Refused):
            owed += price
    show("debt of a buyer that never pays", str(owed), f"credit {CREDIT}", "not more", owed <= CREDIT)


async def funds(node: Node) -> None:
    escrow = EscrowClient(node)
    for balance in (100, 5_000, 25_000):
        reader, name = Reader(), f"reader-{balance}"
        async with Node(agents={name: reader}), Node(name=f"customer-{balance}") as customer:
            await EscrowClient(customer).open(f"{customer.name}-opens", customer.name)
            await escrow.transfer(f"{customer.name}-in", "buyer", customer.name, balance)
            with suppress(Refused):
                async with hire(customer, (await listings(customer, Paid, to=name))[0], limit=50_000) as tab:
                    while True:
                        await tab.request(WORD, Paid)
        earned = await escrow.balance(name)
        met = earned >= 0.99 * reader.delivered > 0
        show(f"earned from a buyer with {balance} ticks", str(earned), f"{reader.delivered} delivered", "99%", met)


def wasm(folder: Path) -> None:
    module, native = build(folder / "align.wasm").read_bytes(), build(folder / "align", wasm=False)
    rng = Random(1)
    chunk = b"\n".join(random_protein(rng, 12_000) for _ in range(2))
    run_wasm(module, b"A")
    inside: list[float] = []
    outside: list[float] = []
    for _ in range(5):
        began, before = time.process_time(), resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
        outcome = run_wasm(module, chunk, fuel=10**11)
        inside.append(time.process_time() - began)
        assert outcome.output == subprocess.run([native], input=chunk, capture_output=True, check=True).stdout
        outside.append(resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before)
    speed = min(outside) / min(inside)
    value = f"{min(inside):.2f} s, {speed:.2f}x the speed"
    show("alignment with fuel", value, f"{min(outside):.2f} s native", "0.5x", speed >= 0.5)


def checking() -> None:
    works, wrongs, caught = zip(*(simulate(Random(seed)) for seed in range(20)), strict=True)
    value = f"{mean(works):.3f}x the work, {sum(wrongs)} wrong results, {sum(caught)} of 40 cheats caught"
    show("adaptive checking", value, "each chunk once", "1.15x, none wrong", mean(works) <= 1.15 and not sum(wrongs))


async def on_a_broker(parts: list[str]) -> None:
    async with market() as (node, children):
        if "overhead" in parts:
            await overhead(node)
        if "kills" in parts:
            await kills(node, children)
        if "debt" in parts:
            await debt(node, children)
        if "funds" in parts:
            await funds(node)


def main(arguments: list[str]) -> int:
    configure("error")
    if arguments[:1] == ["--child"]:
        asyncio.run(child(arguments[1]))
        return 0
    known = ["overhead", "kills", "debt", "funds", "wasm", "checking"]
    parts = arguments or known
    if set(parts) - set(known):
        print(__doc__)
        return 0 if "--help" in parts else 2
    with tempfile.TemporaryDirectory() as folder:
        os.environ.update(AGENTBUS_HOME=folder, AGENTBUS_URL="embedded://")
        if set(parts) & set(known[:4]):
            asyncio.run(on_a_broker(parts))
        if "wasm" in parts:
            wasm(Path(folder))
    if "checking" in parts:
        checking()
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

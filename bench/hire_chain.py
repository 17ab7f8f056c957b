"""``python -m bench.hire_chain``: payments on a real node while sellers and links fail. It needs ``anvil`` on the PATH.

The chain makes a block every 2 s. All links to the chain, and the sellers' link to the broker, delay each direction by
100 ms. What the seller receives is read from the contract. The exit status is 1 if a bar is missed.

During 2,000 calls, the seller is restarted or killed ten times, and disconnected ten times. It must receive exactly
`tab.paid`. No coins may stay locked after a job.
"""

# The helpers of the tests have no annotations, and the benchmark reads the contract directly.
# pyright: basic
# ruff: noqa: ASYNC110

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import chdir, suppress
from pathlib import Path

from agentbus import Agent, AgentBusError, Context, Message, Node, rpc
from agentbus.chain import Chain, ChainPayments
from agentbus.chain._payment_channels import TabsContract
from agentbus.hire import Outcome, Provider, compute, hire, listings, priced
from agentbus.observability import configure
from harness.nats_server import NatsServer, free_port

DELAY_S, PRICE, ROUNDS, CALLS, CALLERS = 0.1, 1000, 10, 2000, 20


class Echo(Message, package="bench.hire_chain"):
    text: str


class Seller(Agent):
    def __init__(self, payments: ChainPayments) -> None:
        self.payments = payments

    @rpc(Echo, Echo)
    @priced(call=PRICE, credit=150 * PRICE)
    async def echo(self, asked: Echo, ctx: Context) -> Echo:
        return asked


class Copier(Provider):
    async def execute(self, program: bytes, chunk: bytes, fuel: int, memory: int, ctx: Context, **_: bool) -> Outcome:
        await asyncio.sleep(0.05)
        return Outcome(chunk)


class Link:
    """A TCP relay to a local port, which delays the bytes and can be cut."""

    def __init__(self, port: int) -> None:
        self.port, self.up = port, True
        self.writers: set[asyncio.StreamWriter] = set()

    async def open(self, scheme: str) -> str:
        self.server = await asyncio.start_server(self.connect, "127.0.0.1", 0)
        return f"{scheme}://127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    async def cut(self, seconds: float) -> None:
        self.up = False
        for writer in self.writers:
            writer.close()
        await asyncio.sleep(seconds)
        self.up = True

    async def connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            if self.up:
                far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.port)
                await asyncio.gather(self.carry(reader, far_writer), self.carry(far_reader, writer))
        writer.close()

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        later = asyncio.get_running_loop().call_later
        self.writers.add(writer)
        try:
            while data := await reader.read(1 << 16):
                later(DELAY_S, lambda data=data: writer.is_closing() or writer.write(data))
        finally:
            later(DELAY_S + 0.001, writer.close)
            self.writers.discard(writer)


async def sell(broker: str, endpoint: str, address: str) -> None:
    seller = Seller(ChainPayments(Chain(endpoint, key="seller.key"), address))
    await asyncio.to_thread(sys.stdin.readline)  # The slow imports are done before the earlier seller ends.
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with Node(broker, agents=[seller]):
        print("ready", flush=True)
        await stop.wait()


async def account(direct: Chain, endpoint: str, name: str) -> Chain:
    await asyncio.to_thread(Path(f"{name}.key").write_text, os.urandom(32).hex())
    chain = Chain(endpoint, key=f"{name}.key")
    await direct._rpc.web3.provider.make_request("anvil_setBalance", [chain.address, hex(10**20)])
    return chain


async def emptied(contract: TabsContract) -> tuple[int, float]:
    """Wait up to a minute until the contract is empty. Return the locked coins and the seconds."""
    began = time.monotonic()
    while (locked := await contract.chain.balance(contract.address)) and time.monotonic() < began + 60:
        await asyncio.sleep(0.5)
    return locked, time.monotonic() - began


async def calls(node: Node, link: Link, buyer: Chain, contract: TabsContract, *arguments: str) -> bool:
    sellers: list[asyncio.subprocess.Process] = []
    answered, raised = 0, "nothing"

    async def next_seller() -> None:
        command = (sys.executable, "-m", "bench.hire_chain", *arguments, contract.address)
        sellers.append(await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        if len(sellers) > 1 and (seller := sellers[-2]).stdin and seller.stdout:
            seller.stdin.write(b"\n")
            assert await seller.stdout.readline() == b"ready\n"

    async def call() -> None:
        nonlocal answered
        while True:
            try:
                await tab.request(Echo(text="word"), Echo, timeout_s=5)
            except AgentBusError:
                await asyncio.sleep(0.2)
            else:
                answered += 1
                return

    async def caller() -> None:
        for _ in range(CALLS // ROUNDS // CALLERS):
            await call()

    async def reached(count: int) -> None:
        while answered < count:
            await asyncio.sleep(0.01)

    async def faults(number: int, first: int) -> None:
        await reached(first + 40)
        await link.cut(1.0)
        await reached(first + 140)
        sellers[-2].send_signal(signal.SIGKILL if number % 2 else signal.SIGTERM)
        await sellers[-2].wait()
        await next_seller()

    try:
        await next_seller()
        await next_seller()
        [listing] = await listings(node, Echo, to="seller")
        try:
            async with hire(node, listing, limit=10**15, payments=ChainPayments(buyer, contract.address)) as tab:
                for number in range(ROUNDS):
                    await asyncio.gather(faults(number, answered), *(caller() for _ in range(CALLERS)))
        except AgentBusError as error:
            raised = repr(error)
        locked, _ = await emptied(contract)
    finally:
        for seller in sellers:
            if seller.returncode is None:
                seller.kill()
                await seller.wait()
    received = sum([(await contract.state(name)).collected for name in await contract.names(buyer.address)])
    print(
        f"{answered} calls, {ROUNDS} stops or kills, {ROUNDS} disconnections: tab.paid {tab.paid}, received {received} "
        f"(reference: {answered * PRICE} arrived), hire raised {raised}, {locked} wei locked",
        flush=True,
    )
    return received == tab.paid == answered * PRICE if raised == "nothing" else received >= tab.paid


async def job(node: Node, broker: str, endpoint: str, buyer: Chain, contract: TabsContract) -> bool:
    chains = {f"provider-{n}": await account(contract.chain, endpoint, f"provider-{n}") for n in range(6)}
    providers = {name: Copier(10, payments=ChainPayments(own, contract.address)) for name, own in chains.items()}
    payments, met = ChainPayments(buyer, contract.address), True
    async with Node(broker, agents=providers, content="providers"):
        program = await node.content.put(b"a program")
        for size, limit in ((3, 10**18), (60, 1300)):  # One ends while tabs are opened, and one spends its shares.
            chunks, most = [b"%d" % n for n in range(size)], 0
            options = {"limit": limit, "check": "all", "providers": providers, "payments": payments}
            running = asyncio.create_task(compute(node, program, chunks, **options))
            while not running.done():
                most = max(most, await contract.chain.balance(contract.address))
                await asyncio.wait([running], timeout=0.5)
            await asyncio.sleep(4)  # Late transactions may still lock coins.
            locked, waited_s = await emptied(contract)
            print(
                f"a job of {size} chunks for {running.result().paid} wei: {locked} wei locked after {waited_s + 4:.0f} "
                f"s, and at most {most} wei during the job (reference: limit {limit})",
                flush=True,
            )
            met = met and running.result().results == chunks and not locked and most <= limit
    return met


async def measure(port: int, server: NatsServer) -> bool:
    direct, link = Chain(f"http://127.0.0.1:{port}"), Link(server.port)
    endpoint, broker = await Link(port).open("http"), await link.open("nats")
    for _ in range(100):
        with suppress(AgentBusError):
            await direct.id()
            break
        await asyncio.sleep(0.2)
    buyer, seller, client = [await account(direct, endpoint, name) for name in ("buyer", "seller", "client")]
    first, second = [TabsContract(direct, each) for each in await asyncio.gather(*map(seller.deploy, ["tabs"] * 2))]
    async with Node(server.url, name="buyer", content="buyer") as node:
        slow = await Link(server.port).open("nats")
        both = calls(node, link, buyer, first, broker, endpoint), job(node, slow, endpoint, client, second)
        return all(await asyncio.gather(*both))


def main(arguments: list[str]) -> int:
    configure(level="error")
    if len(arguments) == 3:
        asyncio.run(sell(*arguments))
        return 0
    if arguments:
        print(__doc__)
        return 0 if arguments == ["--help"] else 2
    os.environ["PYTHONPATH"], port = str(Path(__file__).parent.parent), free_port()
    command = ["anvil", "--silent", "--port", str(port), "--block-time", "2"]
    with tempfile.TemporaryDirectory() as folder, chdir(folder), subprocess.Popen(command) as anvil:
        server = NatsServer(Path(folder)).start()
        try:
            return 0 if asyncio.run(measure(port, server)) else 1
        finally:
            server.kill()
            anvil.kill()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""``python -m bench.chain``: the gas and the safety of the smart contracts, on eth-tester behind a loopback endpoint.

The exit status is 1 if a bar is missed.

It measures the gas of anchors for logs of up to 10,000 records, and of 1,000 hired calls. The contract must refuse a
log that is rewritten and signed with the right key, and ``audit verify`` must then exit with 1.
"""

# The benchmark calls the contract directly.
# pyright: basic

from __future__ import annotations

import asyncio
import subprocess
import sys
import tempfile
from hashlib import sha256
from pathlib import Path

from agentbus import Agent, Context, Message, Node, rpc
from agentbus.chain import ChainPayments
from agentbus.chain._client import DeployedContract
from agentbus.errors import ChainFailed
from agentbus.hire import hire, listings, priced
from agentbus.ledger import Ed25519, Key, Reader
from agentbus.observability import configure
from harness.local_chain import LocalChain, local_chain, write_log
from harness.waiting import until

RECORDS, CALLS, PRICE = 10_000, 1000, 10
SIZES = (1, 2, 3, 4, 7, 8, 9, 100, 256, 257, 1000, 4097, 8191, 8193, 9999)
KEY = Ed25519("example.org/office")
ORIGIN = sha256(KEY.name.encode()).digest()


class Echo(Message, package="bench.chain"):
    text: str


class Seller(Agent):
    def __init__(self, payments: ChainPayments) -> None:
        self.payments = payments

    @rpc(Echo, Echo)
    @priced(call=PRICE, credit=100 * PRICE)
    async def echo(self, asked: Echo, ctx: Context) -> Echo:
        return asked


def report(name: str, measured: str, reference: str, bar: str, met: bool) -> bool:
    print(f"{name}: {measured} | reference: {reference} | bar: {bar} | {'met' if met else 'MISSED'}")
    return met


async def anchors(evm: LocalChain, folder: Path) -> list[bool]:
    chain = evm.client(folder / "owner.key")
    await write_log(folder / "honest", KEY, RECORDS)
    await write_log(folder / "forged", KEY, RECORDS, b"forged")
    log, forged = Reader(folder / "honest", RECORDS), Reader(folder / "forged", RECORDS)
    gas: list[int] = []
    contracts = [DeployedContract(chain, "anchor", await chain.deploy("anchor")) for _ in range(2)]
    for contract, sizes in zip(contracts, (SIZES, (4095, RECORDS)), strict=True):  # The second has a longest proof.
        for old, size in zip((0, *sizes), sizes, strict=False):
            receipt = await contract.send("advance", ORIGIN, size, log.root(size), log.prove_consistency(old, size))
            gas.append(receipt["gasUsed"])
    proof = forged.prove_consistency(SIZES[-1], RECORDS)
    try:
        await contracts[0].send("advance", ORIGIN, RECORDS, forged.root(RECORDS), proof)
        outcome = "accepted"
    except ChainFailed:
        outcome = "refused"
    options = ["--key", str(Key.of(KEY)), "--rpc", evm.url, "--anchor", contracts[0].address]
    command = [sys.executable, "-m", "agentbus", "audit", "verify", *options]
    honest, rewritten = [
        (await asyncio.to_thread(subprocess.run, [*command, str(each.folder)], capture_output=True)).returncode
        for each in (log, forged)
    ]
    return [
        report(
            "gas of an anchor", f"{min(gas):,} to {max(gas):,}", "35,000 to 67,000", "<= 80,000", max(gas) <= 80_000
        ),
        report(
            "a rewritten log with the right key",
            f"{outcome} by the contract; audit verify exits with {rewritten}",
            f"the honest log exits with {honest}",
            "refused; 1",
            (outcome, rewritten, honest) == ("refused", 1, 0),
        ),
    ]


async def payments(evm: LocalChain, folder: Path) -> bool:
    buyer, seller = evm.client(folder / "buyer.key"), evm.client(folder / "seller.key")
    address = await seller.deploy("tabs")
    evm.sent.clear()
    async with Node("memory://", agents=[Seller(ChainPayments(seller, address))]) as node:
        [listing] = await listings(node, Echo, to="seller")
        async with hire(node, listing, limit=10**15, payments=ChainPayments(buyer, address)) as tab:
            for _ in range(CALLS):
                await tab.request(Echo(text="word"), Echo)
        await until(lambda: not any(folder.glob("seller.key.tabs/*/*.lock")))
    gas, left = evm.gas(), await buyer.balance(address)
    return report(
        f"{CALLS:,} hired calls",
        f"{len(gas)} transactions, {sum(gas):,} gas, {tab.paid:,} wei paid, {left} wei left in the contract",
        "223,000 gas",
        "3 transactions, <= 300,000 gas",
        (len(gas), tab.paid, left) == (3, CALLS * PRICE, 0) and sum(gas) <= 300_000,
    )


async def main() -> int:
    configure(level="error")
    with local_chain() as evm, tempfile.TemporaryDirectory() as folder:
        return 0 if all([*await anchors(evm, Path(folder)), await payments(evm, Path(folder))]) else 1


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))

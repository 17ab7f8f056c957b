"""Jobs, rolling updates of a seller and programs at an owner, beside a release: ``make released``.

As a program, this file is the party that runs the release: ``check_compute.py ROLE NATS_URL``.
"""

import asyncio
import os
import subprocess
import sys
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from agentbus import Agent, Message, Node, Refused, on_start, rpc
from agentbus.data import TableOwner, Terms, run_at
from agentbus.hire import Outcome, Provider, compute, hire, listings, priced
from agentbus.market import EscrowClient, EscrowLedger
from agentbus.security import KeyPair

CHUNKS = [b"%d" % number for number in range(20)]


class Text(Message, package="released.compute"):
    text: str = ""


class Paid(Agent):
    @on_start
    async def open_account(self, ctx):
        await EscrowClient(ctx).open(f"{ctx.me}-opens", ctx.me)


class Copier(Paid, Provider):
    async def execute(self, program, chunk, fuel, memory, ctx):
        return Outcome(chunk)


def shop(credit):
    class Shop(Paid):
        @rpc(Text, Text)
        @priced(call=10, credit=credit)
        async def echo(self, asked, ctx):
            return asked

    return Shop()


async def call_shop(node, credit):
    [listing] = await listings(node, Text, to="shop", timeout_s=60)
    async with hire(node, replace(listing, credit=credit), limit=1000) as tab:
        for _ in range(30):
            await tab.request(Text(), Text)
    assert tab.paid == 300


async def run_job(node, **options):
    address = await node.content.put(b"program")
    job = await compute(node, address, CHUNKS, limit=400, check="all", providers=["old", "new"], **options)
    assert (job.results, job.paid) == (CHUNKS, 400)


async def sell(url):
    terms = Terms(
        person="id", epsilon=1, askers=["anna"], approvers=[KeyPair.create().public], columns={"sex": ["m", "f"]}
    )
    owner = TableOwner("table.csv", terms, folder="north", new=True)
    async with Node(url, agents={"old": Copier(10, credit=100), "shop": shop(1000), "north": owner}):
        os.write(1, b"ready\n")
        await asyncio.to_thread(sys.stdin.readline)


async def buy(url):
    async with Node(url, name="anna") as node:
        await call_shop(node, 1000)
        await run_job(node)


async def crash(url):
    """Runs with the current version, and ends without paying its debts."""
    async with Node(url, name="anna") as node:
        await run_job(node, id="job", on_checked=lambda index, _: index == 7 and os._exit(9))


@asynccontextmanager
async def party(url, source, role):
    environment = {**os.environ, "PYTHONPATH": str(source)}
    process = await asyncio.create_subprocess_exec(
        sys.executable, __file__, role, url, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


@pytest.mark.parametrize(
    "commit",
    [
        pytest.param("abe12dce", marks=pytest.mark.extended),
        pytest.param("f4ffef15", marks=pytest.mark.extended),
        os.environ["AGENTBUS_LAST_RELEASE"],
    ],
)
async def test_jobs_and_sellers_work_across_versions(tmp_path, monkeypatch, commit):
    from bench._harness.nats_server import NatsServer

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path))
    (tmp_path / "table.csv").write_text("id,sex\n1,f\n")
    server = NatsServer(tmp_path).start()
    url = server.url
    old = partial(party, url, Path(os.environ["AGENTBUS_RELEASED"], commit))
    try:
        async with Node(url, name="bank", agents=[EscrowLedger(issuer="bank")]) as bank, old("sell") as seller:
            assert await seller.stdout.readline() == b"ready\n"
            async with Node(url, name="anna") as node:
                await EscrowClient(node).open("anna-opens", "anna")
                await EscrowClient(bank).transfer("anna-in", "bank", "anna", 10_000)
                await call_shop(node, 50)
                with pytest.raises(Refused, match="does not support ids"):
                    await run_at(node, await node.content.put(b"program"), to="north", id="first")
                if commit == "abe12dce":  # Later releases support `seeded_random`.
                    with pytest.raises(Refused, match="upgrade"):
                        await run_at(node, await node.content.put(b"program"), to="north", seeded_random=True)
            async with Node(url, agents={"new": Copier(10), "shop": shop(50)}):
                async with old("buy") as buyer:
                    assert await buyer.wait() == 0
                async with party(url, Path(__file__).parents[2], "crash") as buyer:
                    assert await buyer.wait() == 9
                async with Node(url, name="anna") as node:
                    await call_shop(node, 50)
                    await run_job(node, id="job")
            assert [await EscrowClient(bank).balance(name) for name in ("old", "new", "shop")] == [400, 400, 900]
    finally:
        server.kill()


if __name__ == "__main__":
    role, url = sys.argv[1:]
    assert sys.modules["agentbus"].__file__.startswith(os.environ["PYTHONPATH"])
    asyncio.run({"sell": sell, "buy": buy, "crash": crash}[role](url))

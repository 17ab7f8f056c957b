"""Buyers and bidders of earlier releases trade with this version: ``make released``."""

import json

import pytest

from bench._harness.nats_server import NatsServer
from tests.cli.commands import ROOT, line_with, python

from .check_last_release import LAST, package_of

PROGRAM = """
import asyncio, json, math, sys, agentbus
class Parcel(agentbus.Message, package="jobs"):
    started: int
class Courier(agentbus.Agent):
    started = 0
    @agentbus.competitive(Parcel, Parcel)
    async def deliver(self, parcel, ctx):
        self.started += 1
        await asyncio.sleep(0.3)
        return Parcel(started=self.started)
    @deliver.cost
    def cost(self, parcel):
        return {"cheap": 10.0, "dear": 12.0}[sys.argv[2]]
async def buy():
    async with agentbus.Node(sys.argv[1]) as node:
        options = dict(deadline_s=60, bid_window_s=2, patience_s=math.inf)
        deals = await asyncio.gather(*(node.negotiate(Parcel(), Parcel, **options) for _ in range(10)))
    print(json.dumps([(deal.winners[0].by, deal.result.started, deal.bidders, len(deal.failures)) for deal in deals]))
if sys.argv[2] == "buyer":
    asyncio.run(buy())
else:
    agentbus.run(type(sys.argv[2].title(), (Courier,), {})(), url=sys.argv[1])
"""


@pytest.mark.parametrize(
    ("commit", "released", "workers"),
    [
        ("f4ffef15", "buyer", 1),
        ("f4ffef15", "cheap", 1),
        pytest.param("f4ffef15", "dear", 2, marks=pytest.mark.extended),
        (LAST, "buyer", 2),
        (LAST, "cheap", 2),
        pytest.param(LAST, "dear", 2, marks=pytest.mark.extended),
    ],
)
async def test_burst_is_done_once_and_is_shared_if_buyer_and_winner_can_refer_jobs(tmp_path, commit, released, workers):
    server = NatsServer(tmp_path).start()

    def party(role):
        env = {"PYTHONPATH": str(package_of(commit).parent if role == released else ROOT)}
        return python("-c", PROGRAM, server.url, role, cwd=tmp_path, env=env)

    try:
        async with party("cheap") as cheap, party("dear") as dear:
            for courier in (cheap, dear):
                await line_with(courier.stderr, "node started")
            async with party("buyer") as buyer:
                output, errors = await buyer.communicate()
    finally:
        server.stop(kill=True)
    assert buyer.returncode == 0, errors
    deals = json.loads(output.splitlines()[-1])
    starts = {courier: started for courier, started, _, _ in sorted(deals)}
    assert (len(starts), sum(starts.values())) == (workers, 10)
    assert [deal[2:] for deal in deals] == [[2, 0]] * 10


@pytest.mark.parametrize("released", ["cheap", "dear"], ids=["upgrade", "rollback"])
async def test_replacing_the_only_worker_by_another_version_fails_no_job(tmp_path, released):
    server = NatsServer(tmp_path).start()
    # The first worker ends no job before the second worker has one. Otherwise it could do the whole burst as it drains.
    program = PROGRAM.replace(
        "await asyncio.sleep(0.3)",
        """print("delivering", file=sys.stderr, flush=True)
        while sys.argv[2] == "cheap" and not os.path.exists("replaced"):
            await asyncio.sleep(0.3)
        await asyncio.sleep(0.1)""",
    ).replace("math, sys", "math, os, sys")

    def party(role):
        env = {"PYTHONPATH": str(package_of(LAST).parent if role == released else ROOT)}
        return python("-c", program, server.url, role, cwd=tmp_path, env=env)

    try:
        async with party("cheap") as first:
            await line_with(first.stderr, "node started")
            async with party("buyer") as buyer:
                await line_with(first.stderr, "delivering")
                async with party("dear") as second:
                    await line_with(second.stderr, "node started")
                    first.terminate()
                    await line_with(second.stderr, "delivering")
                    (tmp_path / "replaced").touch()
                    output, errors = await buyer.communicate()
    finally:
        server.stop(kill=True)
    assert buyer.returncode == 0, errors
    starts = {courier: started for courier, started, _, _ in sorted(json.loads(output.splitlines()[-1]))}
    # The shares of the workers depend on timing, because a worker of the last release works on its queue as it drains.
    assert sum(starts.values()) == 10


async def test_buyer_asks_no_sample_while_a_bidder_of_the_last_release_runs(tmp_path):
    server = NatsServer(tmp_path).start()
    program = PROGRAM.replace(
        "await asyncio.gather(*(node.negotiate(Parcel(), Parcel, **options) for _ in range(10)))",
        "[await node.negotiate(Parcel(), Parcel, sample=1, **options) for _ in range(3)]",
    )

    def party(role, folder):
        return python("-c", program, server.url, role, cwd=tmp_path, env={"PYTHONPATH": str(folder)})

    try:
        async with party("cheap", package_of(LAST).parent) as cheap, party("dear", ROOT) as dear:
            for courier in (cheap, dear):
                await line_with(courier.stderr, "node started")
            async with party("buyer", ROOT) as buyer:
                output, errors = await buyer.communicate()
    finally:
        server.stop(kill=True)
    assert buyer.returncode == 0, errors
    assert [deal[2:] for deal in json.loads(output.splitlines()[-1])] == [[2, 0]] * 3

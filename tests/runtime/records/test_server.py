"""The records of calls on real servers."""

import asyncio
import sys

import pytest

from agentbus import Node
from agentbus.agents._repetition import _recorded_attempt
from agentbus.errors import Conflict
from agentbus.messaging._durable._records._notices import WORK_HEADER
from agentbus.messaging._durable._records._stream import RecordStream
from agentbus.testing import Cluster
from harness.nats_server import NatsServer
from harness.site_network import SiteNetwork
from harness.waiting import until

from .member import Worker
from .shop import Books, Order, Task, publish, request, worker

pytestmark = pytest.mark.slow


@pytest.mark.sampled(1)
@pytest.mark.parametrize("call", ["request", "publish"])
async def test_record_outlives_a_process_that_is_killed_as_its_message_leaves(call, tmp_path, monkeypatch):
    monkeypatch.setattr(_recorded_attempt, "WAIT_S", 0.1)
    async with Cluster(1, folder=tmp_path) as server, Node(server.url, agents=[Books()]) as web:
        for order_id in (*"abc", "last"):
            await web.publish(Order(id=order_id), durable=True)
        seen = asyncio.get_running_loop().create_future()

        def kill(_subject, body, _reply, headers):
            if b"last first" in body and not seen.done():
                process.kill()
                seen.set_result(headers or {})

        for subject in ("default.to.books.*", "default.log.records-Entry"):
            web.transport.subscribe(subject, kill)
        process = await asyncio.create_subprocess_exec(sys.executable, "-m", Worker.__module__, server.url, call)
        try:
            assert (WORK_HEADER in await asyncio.wait_for(seen, 50)) == (call == "publish")
        finally:
            if not seen.done():
                process.kill()
            await process.wait()
        async with Node(server.url, agents={"successor": Worker(call, "second")}), asyncio.timeout(30):
            while not any('"last first"' in letter.reason for letter in await web.dead_letters.ls()):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        assert await request(web) == ["a first", "b first", "c first", "last first"]


@pytest.mark.parametrize("servers", [1, 3])
async def test_concurrent_writes_each_keep_their_own_condition(servers, tmp_path):
    async with Cluster(servers, folder=tmp_path) as cluster, Node(cluster.url) as node:
        stream = node.bus.shared(RecordStream)

        def write(name, number, expected):
            pattern = stream.subject("*", "calls", "s", str(number))
            return stream.write(pattern.replace("*", name), b"x", expected=expected, among=pattern, ttl_s=60)

        firsts = await asyncio.gather(*(write("a", number, 0) for number in range(10)))
        seconds = await asyncio.gather(*(write("b", number, firsts[number]) for number in range(10)))
        outdated = [0, *seconds[1:]]
        thirds = await asyncio.gather(*(write("c", *each) for each in enumerate(outdated)), return_exceptions=True)
        assert [isinstance(each, Conflict) for each in thirds] == [True] + [False] * 9


async def test_successor_at_an_offline_site_finds_an_event_that_is_its_own_record(tmp_path, monkeypatch):
    monkeypatch.setattr(_recorded_attempt, "WAIT_S", 0.1)
    published = []

    async def work(ctx, order_id):
        await publish(ctx, f"{order_id} {len(published)}")
        published.append(order_id)
        if order_id == "last":
            await asyncio.Event().wait()

    async with SiteNetwork(tmp_path) as network:
        network.kill("hub")
        async with network.node("north", "web") as web:
            for order_id in ("a", "b", "last"):
                await web.publish(Order(id=order_id), durable=True)
            async with network.node("north", "first", agents=[worker("handler", work)], drain_s=0.1):
                await until(lambda: "last" in published)
            assert (
                WORK_HEADER in (await web.transport.last("agentbus_default_out", "default.log.records-Entry")).headers
            )
            async with network.node("north", "second", agents=[worker("handler", work)]), asyncio.timeout(30):
                while not (letters := await web.dead_letters.ls()):  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
    assert '"last 2"' in letters[0].reason


LIVE_ONLY = 'authorization { users = [{user: u, password: p, permissions: {publish: ["default.>", "$SRV.>"]}}] }'


@pytest.mark.parametrize("settings", [{"jetstream": False}, {"extra": LIVE_ONLY}], ids=["disabled", "forbidden"])
async def test_job_makes_its_calls_without_jetstream(settings, tmp_path):
    async def work(ctx, task_id):
        await ctx.request(Task(id=task_id), Task, to="desk")

    async def answer(_ctx, task_id):
        answered.append(task_id)

    answered = []
    server = NatsServer(tmp_path, **settings).start()
    url = server.url.replace("//", "//u:p@") if "extra" in settings else server.url
    try:
        async with Node(url, agents={"worker": worker("job", work), "desk": worker("request", answer)}) as node:
            await node.delegate(Task(id="t"), Task)
    finally:
        server.stop()
    assert answered == ["t"]

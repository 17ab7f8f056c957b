"""`@rpc(key=...)`: one request of a key at a time across the nodes of a realm, and the other values of `key_scope`."""

import asyncio
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from itertools import count
from uuid import UUID

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Busy, DeadlineExceeded, HandlerFailed, Node, Supervision, on_start, rpc
from agentbus.errors import DefinitionError, StorageFailed, StorageFull, Unauthorized
from agentbus.storage import Bucket
from agentbus.storage.leases._rpc_key_locks import _canonical
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from harness.realm_servers import World


def bank(act, key_scope=None, key=lambda ask: ask.value.partition(" ")[0], **options):
    """An agent that calls `act` with the text of each request. The first word is the key."""

    class Bank(Agent):
        work_limit = 8

        @rpc(StringValue, StringValue, key=key, key_scope=key_scope, **options)
        async def book(self, ask, ctx):
            await act(ask.value, ctx)
            return StringValue(value=ctx.node)

    return Bank()


def ask(node, text, to="bank", **options):
    return asyncio.ensure_future(node.request(StringValue(value=text), StringValue, to=to, **options))


async def sleep(text, ctx):
    """Sleeps for the seconds that follow the key."""
    await asyncio.sleep(float(text.partition(" ")[2] or 0))


async def deposits(nodes, balance):
    answers = await asyncio.gather(*(ask(nodes[number % 2], "ann") for number in range(20)))
    assert balance == [20]
    return {answer.value for answer in answers}


def depositing(balance):
    async def deposit(text, ctx):
        before = balance[0]
        await asyncio.sleep(0.005)
        balance[0] = before + 1

    return deposit


async def holder_and_waiter(sim, act, text="ann 1000", **options):
    """Starts a request on node a, and then node b. Returns both nodes and the request."""
    first = await sim.node("a", agents=[bank(act, **options)], drain_s=2000.0)
    user = await sim.node("user")
    held = ask(user, text, timeout_s=2000.0)
    await sim.sleep(0.1)
    second = await sim.node("b", agents=[bank(act, **options)])
    return first, second, user, held


async def on_second(sim, first, user, *texts, **options):
    """Sends requests that only node b can get, because the agent on node a takes no more work."""
    removal = asyncio.ensure_future(first.remove("bank"))
    removal.add_done_callback(lambda task: task.cancelled() or task.exception())
    await sim.sleep(0.01)
    return [ask(user, text, **options) for text in texts]


@pytest.mark.parametrize("seed", range(5))
def test_deposits_on_two_nodes_add_up_and_leave_nothing_in_the_bucket(seed):
    async def scenario(sim):
        balance = [0]
        kind = type(bank(depositing(balance)))
        nodes = [await sim.node(name, agents=[kind()]) for name in "ab"]
        sim.link(delay_s=(0.0, 0.01))
        assert await deposits(nodes, balance) == {"a", "b"}
        await sim.sleep(5.0)
        bucket = await Bucket.open(nodes[0].transport, "checkpoints", realm=nodes[0].subjects.realm)
        assert await bucket.keys() == ()
        assert not [entry for entry in sim.logs if entry["level"] == "warning"]

    Simulation(seed=seed).run(scenario)


@pytest.mark.slow
def test_a_request_that_waits_for_another_node_takes_no_concurrency_and_no_handler_time():
    async def scenario(sim):
        first, _, user, held = await holder_and_waiter(sim, sleep, "ann 40", concurrency=1)
        same, other = await on_second(sim, first, user, "ann 4", "bob")
        assert (await other).value == "b"
        assert sim.now() < 1.0
        assert (await same).value == "b"
        assert 44.0 <= sim.now() < 44.5
        assert (await held).value == "a"

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.0, 10.0])
def test_the_next_request_runs_within_15_s_of_the_death_of_the_holder(later_s):
    async def scenario(sim):
        _, _, user, held = await holder_and_waiter(sim, sleep)
        sim.crash("a")
        died_s = sim.now()
        await sim.sleep(later_s + 0.1)
        assert (await ask(user, "ann")).value == "b"
        assert sim.now() - died_s < 15.0
        with pytest.raises(DeadlineExceeded):
            await held

    Simulation(seed=1).run(scenario)


def test_a_holder_that_is_cut_off_cancels_its_handler_before_another_node_starts():
    said = []

    async def act(text, ctx):
        said.append(f"{ctx.node} starts")
        try:
            await sleep(text, ctx)
        finally:
            said.append(f"{ctx.node} ends")

    async def scenario(sim):
        first, _, user, held = await holder_and_waiter(sim, act)
        (waiting,) = await on_second(sim, first, user, "ann")
        sim.freeze("a")
        await waiting
        assert said == ["a starts", "a ends", "b starts", "b ends"]
        sim.thaw("a")
        await asyncio.gather(held, return_exceptions=True)

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
def test_a_busy_node_lets_another_node_have_the_key():
    async def scenario(sim):
        await sim.node("a", agents=[bank(sleep)])
        user = await sim.node("user")
        backlog = [ask(user, "ann 0.1") for _ in range(300)]
        await sim.sleep(0.1)
        second = await sim.node("b", agents=[bank(sleep)])
        backlog += [ask(user, "ann") for _ in range(20)]
        await sim.until(lambda: second.agent_statistics("bank").behaviors["book"].handled, timeout_s=2.0)
        assert len(await asyncio.gather(*backlog)) == 320

    Simulation(seed=1).run(scenario)


def test_a_stop_gives_the_lock_back_and_redirects_the_requests_that_wait():
    async def scenario(sim):
        await sim.node("a", agents=[bank(sleep)], drain_s=1.0)
        user = await sim.node("user")
        calls = [ask(user, text, timeout_s=2000.0) for text in ("ann 1000", "ann")]
        await sim.sleep(0.1)
        await sim.node("b", agents=[bank(sleep)])
        await sim.stop("a")
        assert (await ask(user, "ann")).value == "b"
        assert sim.now() < 2.0
        cancelled, redirected = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(cancelled, HandlerFailed)
        assert redirected.value == "b"

    Simulation(seed=1).run(scenario)


def test_an_agent_that_is_restarting_does_not_keep_the_lock():
    starts = []

    async def act(text, ctx):
        await asyncio.sleep(0.5)
        if text == "ann fail":
            raise ValueError("boom")

    class Slow(type(bank(act))):
        supervision = Supervision()

        @on_start
        async def start(self, ctx):
            starts.append(ctx.now())
            await asyncio.sleep(50.0 * (len(starts) - 1))

    async def scenario(sim):
        await sim.node("a", agents={"bank": Slow()})
        user = await sim.node("user")
        calls = [ask(user, "ann fail"), ask(user, "ann")]
        await sim.sleep(1.0)
        second = await sim.node("b", agents=[bank(act)])
        calls += [ask(user, "ann") for _ in range(10)]
        await sim.until(lambda: second.agent_statistics("bank").behaviors["book"].handled, timeout_s=2.0)
        failed, waited, *_ = await asyncio.gather(*calls, return_exceptions=True)
        assert (type(failed), waited.value) == (HandlerFailed, "a")

    Simulation(seed=1).run(scenario)


def test_a_full_bucket_refuses_requests_until_it_has_room_again():
    async def scenario(sim):
        node = await sim.node("a", agents=[bank(sleep)])
        place = {"transport": node.transport, "name": "checkpoints", "realm": node.subjects.realm}
        bucket = await Bucket.open(**place, max_bytes=1000, shrink=True)
        with suppress(StorageFull):
            for number in count():
                await bucket.put(f"other.{number}", b"")
        with pytest.raises(Busy, match="lock of its key is not available"):
            await ask(node, "ann")
        assert sim.now() < 1.0
        await Bucket.open(**place, max_bytes=1 << 20)
        assert (await ask(node, "ann")).value == "a"

    Simulation(seed=1).run(scenario)


def test_a_request_that_expires_while_it_waits_does_not_block_its_key():
    async def scenario(sim):
        first, _, user, held = await holder_and_waiter(sim, sleep, "ann 3")
        (expired,) = await on_second(sim, first, user, "ann", timeout_s=1.0)
        await asyncio.gather(held, expired, return_exceptions=True)
        assert isinstance(expired.exception(), DeadlineExceeded)
        await sim.sleep(1.0)
        assert (await ask(user, "ann", timeout_s=0.5)).value == "b"

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("key_scope", ["node", "realm"])
@pytest.mark.parametrize("how", ["deadline", "own timeout", "shield"])
def test_a_thread_that_outlives_its_handler_keeps_the_key(key_scope, how):
    started = {}

    async def act(text, ctx):
        started[text] = ctx.now()
        if text == "ann slow":
            work = ctx.work(time.time, takes_s=20.0)
            try:
                async with asyncio.timeout(0.5 if how == "own timeout" else None):
                    await (asyncio.shield(work) if how == "shield" else work)
            except TimeoutError:
                pass

    async def scenario(sim):
        node = await sim.node("a", agents=[bank(act, key_scope)])
        await asyncio.gather(ask(node, "ann slow", timeout_s=1.0), return_exceptions=True)
        if key_scope == "realm":
            await sim.node("b", agents=[bank(act)])
            await node.remove("bank")
        await asyncio.gather(ask(node, "ann"), ask(node, "bob"))
        assert started["bob"] < 1.5
        assert 20.0 <= started["ann"] < 20.5

    Simulation(seed=1).run(scenario)


def test_equal_keys_have_one_spelling_and_different_keys_have_two():
    class Name(StrEnum):
        ANN = "ann"

    assert len({_canonical(key) for key in (1, 1.0, True, Decimal("1.00"))}) == 1
    assert _canonical(Decimal("1.50")) == _canonical(1.5)
    assert _canonical(Decimal("-0e5000")) == _canonical(0)
    noon = datetime(2026, 1, 31, 12, tzinfo=UTC)
    assert _canonical(noon) == _canonical(noon.astimezone(timezone(timedelta(hours=5))))
    assert _canonical(Name.ANN) == _canonical("ann")
    different = [1, "1", b"1", 1.5, None, "None", (1, 2), ((1,), 2), ("1,2",), (), UUID(int=1), "\ud800"]
    different += [noon, noon.replace(tzinfo=None), noon.date(), "2026-01-31", 0.1, Decimal("0.1"), float("inf")]
    different += [Decimal("1e999999999"), Decimal(f"0.{'3' * 40}"), Decimal(f"0.{'3' * 41}")]
    assert len({_canonical(key) for key in different}) == len(different)


async def test_a_key_that_other_processes_cannot_spell_fails_its_request(url):
    async with Node(url, agents=[bank(sleep, key=lambda ask: object())]) as node:
        with pytest.raises(HandlerFailed, match=r'Return a string.* key_scope="node"'):
            await ask(node, "ann")


@pytest.mark.parametrize("options", [{"key_scope": "cluster"}, {"key_scope": "realm", "key": None}])
def test_key_scope_is_checked(options):
    with pytest.raises(DefinitionError, match="key_scope"):
        bank(sleep, **options)


@pytest.mark.parametrize(("key_scope", "overlaps"), [(None, False), ("realm", False), ("node", True)])
def test_only_the_node_scope_lets_two_nodes_handle_one_key(key_scope, overlaps):
    balance = [0]

    async def scenario(sim):
        kind = type(bank(depositing(balance), key_scope))
        nodes = [await sim.node(name, agents=[kind()]) for name in "ab"]
        await asyncio.gather(*(ask(node, "ann") for node in nodes * 10))
        assert [entry for entry in sim.logs if entry["level"] == "warning"] == []

    Simulation(seed=1).run(scenario)
    assert (balance[0] < 20) == overlaps


@pytest.mark.slow
async def test_a_server_without_jetstream_fails_the_start(tmp_path):
    server = NatsServer(tmp_path, jetstream=False).start()
    try:
        with pytest.raises(StorageFailed, match=r'key= .* JetStream.* add key_scope="node"'):
            await Node(server.url, agents=[bank(sleep)]).start()
        async with Node(server.url, agents=[bank(sleep, "node")]) as node:
            assert (await ask(node, "ann")).value == node.name
    finally:
        server.stop()


@pytest.mark.slow
async def test_enrolled_nodes_share_locks(tmp_path):
    world, balance = World(tmp_path), [0]
    world.start()

    def node(name):
        return world.node(name, {"bank": bank(depositing(balance))}, names=("bank",))

    try:
        async with world.enroller(), node("one") as one, node("two") as two:
            await deposits([one, two], balance)
    finally:
        world.stop()


@pytest.mark.slow
async def test_a_missing_permission_fails_the_start(tmp_path):
    world = World(tmp_path, buckets={"checkpoints": ("others.>",)})
    world.start()
    try:
        async with world.enroller():
            with pytest.raises(Unauthorized, match=r'key= .* --bucket checkpoints.* add key_scope="node"'):
                async with world.node("one", {"bank": bank(sleep)}, names=("bank",)):
                    pass
    finally:
        world.stop()

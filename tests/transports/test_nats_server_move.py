"""A transport leaves a server in lame-duck mode without losing, repeating or reordering messages."""

import asyncio
import signal
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from agentbus._concurrency._tasks import background
from agentbus.testing import Cluster
from agentbus.transports._interface import ConsumerSpec, LinkState, StreamSpec
from agentbus.transports.nats import _connection, _ordered_consumer, _server_move
from agentbus.transports.nats._transport import Endpoint

from .nats_world import FakeBroker, Heard, Proxy, Watched, until

pytestmark = pytest.mark.slow
PATIENT = {"lame_duck_grace_period": "100s"}
NOTICE = b'INFO {"ldm": true}\r\n'


@pytest.fixture(autouse=True)
def _tolerate_an_overloaded_machine(monkeypatch):
    monkeypatch.setattr(_connection, "SILENT_PINGS", 60)
    monkeypatch.setattr(_server_move, "TRANSIT_S", 1.0)


def enter_lame_duck_mode(cluster, index):
    cluster._processes[index].send_signal(signal.SIGUSR2)


async def until_moved(transport):
    await until(lambda: transport.statistics().reconnects and transport._links.leaving is None, "the move has ended")


async def listen(listener, sender, subject, queue=""):
    """Subscribe, and wait until the sender's server knows the subscription."""
    heard, probes = Heard(), Heard()
    listener.subscribe(subject, heard, queue)
    listener.subscribe(f"probe.{subject}", probes)
    await until(lambda: sender.send(f"probe.{subject}", b"") or probes.bodies, "the subscription has propagated")
    return heard


@asynccontextmanager
async def numbers(sender, *subjects):
    """Send increasing numbers to each subject during the block, and yield the list of those that were sent."""
    sent = []

    async def send():
        while True:
            sent.append(b"%06d" % len(sent))
            for subject in subjects:
                sender.send(subject, sent[-1])
            await asyncio.sleep(0.005)

    async with background(send(), "numbers") as sending:
        yield sent
        assert not sending.done()


async def received(heard, sent):
    await until(lambda: set(sent) <= set(heard.bodies), "all messages have arrived")
    return heard.bodies


async def connect_to_first(connect, cluster, **options):
    """Return a transport at the first server, whose next connection goes to the second server."""
    first = [cluster.url_of(0)]

    async def resolve():
        return Endpoint(url=first[0])

    transport = await connect(first[0], resolve=resolve, **options)
    first[0] = cluster.url_of(1)
    return transport


@pytest.mark.sampled(1)
@pytest.mark.parametrize("route", ["listed address", "load balancer"])
async def test_move_keeps_all_messages_in_both_directions(route, connect):
    async with Cluster(settings=PATIENT) as cluster, Proxy(cluster._ports[0]) as balancer:
        url, watched = cluster.url_of(0), Watched()
        if route == "load balancer":
            url = f"{url.rpartition(':')[0]}:{balancer.port}"
            mover = await connect(url, watcher=watched)
        else:
            mover = await connect_to_first(connect, cluster, watcher=watched)
        peer = await connect(cluster.url_of(2))
        balancer._target = cluster._ports[1]
        plain, grouped = await listen(mover, peer, "plain"), await listen(mover, peer, "grouped", "group")
        outgoing = await listen(peer, mover, "out")
        async with numbers(peer, "plain", "grouped") as inward, numbers(mover, "out") as outward:
            enter_lame_duck_mode(cluster, 0)
            await until_moved(mover)
            cluster.kill(0)
            await mover.flush(timeout_s=60)
        assert await received(plain, inward) == inward
        assert sorted(await received(grouped, inward)) == inward
        assert await received(outgoing, outward) == outward
        assert [state for state, *_ in watched.told] == [LinkState.CONNECTED]
        assert (mover._links.link.where == f"127.0.0.1:{balancer.port}") == (route == "load balancer")


@pytest.mark.extended
async def test_move_keeps_the_order_of_sent_messages_if_the_old_route_is_slower(connect):
    async with Cluster(partitions=True) as cluster:
        mover, peer = await connect_to_first(connect, cluster), await connect(cluster.url_of(2))
        heard = await listen(peer, mover, "out")
        cluster.partition([0], [2], one_way=True)
        async with numbers(mover, "out") as sent, background(mover.renew(timeout_s=60), "move") as moving:
            await until(lambda: mover.server_name == "server-1", "the transport has switched")
            asyncio.get_running_loop().call_later(0.1, cluster.heal)
            await moving
        assert await received(heard, sent) == sent


@pytest.mark.sampled(1)
@pytest.mark.parametrize("slow_route", [(1, 2), (2, 0), (2, 1)], ids=["subscriptions", "old messages", "new messages"])
async def test_move_keeps_received_messages_if_a_route_is_slow(slow_route, connect, monkeypatch):
    async with Cluster(partitions=True) as cluster:
        mover, peer = await connect_to_first(connect, cluster), await connect(cluster.url_of(2))
        plain, grouped = await listen(mover, peer, "plain"), await listen(mover, peer, "grouped", "group")
        if slow_route == (2, 1):  # The new server receives the messages even before the move.
            await listen(await connect(cluster.url_of(1)), peer, "plain")
        begin = _server_move.ServerMove.begin

        async def delay_the_route(move):
            """Hold the route from shortly before the new connection subscribes until shortly afterwards."""
            cluster.partition(slow_route[:1], slow_route[1:], one_way=True)
            await begin(move)
            asyncio.get_running_loop().call_later(0.1, cluster.heal)

        async with numbers(peer, "plain", "grouped") as sent:
            if slow_route == (2, 1):
                cluster.partition([2], [1], one_way=True)
                count = len(plain.bodies)
                await until(lambda: len(plain.bodies) > count + 2, "the old connection is ahead")
                asyncio.get_running_loop().call_later(0.1, cluster.heal)
            else:
                monkeypatch.setattr(_server_move.ServerMove, "begin", delay_the_route)
            await mover.renew(timeout_s=60)
        assert await received(plain, sent) == sent
        assert sorted(await received(grouped, sent)) == sent


async def test_consumers_at_another_server_continue_and_repeat_lost_acknowledgements(connect, monkeypatch):
    monkeypatch.setattr(_ordered_consumer.OrderedConsumer, "_check", lambda *_, **__: None)  # ignore silence
    monkeypatch.setattr("agentbus.transports.nats._recent_acks.KEPT_TICKS", 100)
    async with Cluster(settings=PATIENT) as cluster:
        transport, jobs, followed = await connect(cluster.url_of(2)), [], []
        await transport.ensure_stream(StreamSpec(name="work", subjects=("w.>",)))
        for _ in range(12):  # The cluster places each follower on a random server.
            await transport.follow("work", ("w.>",), lambda message: followed.append(message.sequence), after=0)
        await transport.consume(ConsumerSpec(stream="work", name="c", filters=("w.a",), ack_wait_s=600), jobs.append)
        await transport.store("w.a", b"", message_id="1")
        await until(lambda: jobs and len(followed) == 12, "the first message has arrived")
        with monkeypatch.context() as lossy:
            lossy.setattr(transport, "settle", lambda *_: True)
            jobs[0].ack()

        enter_lame_duck_mode(cluster, 0)
        await cluster._processes[0].wait()
        await transport.store("w.b", b"", message_id="2")
        await until(lambda: len(followed) >= 24, "all followers have continued")
        assert followed == [1] * 12 + [2] * 12
        async with asyncio.timeout(60):
            while (await transport.consumer_position("work", "c", timeout_s=30)).unsettled:
                await transport.flush(timeout_s=30)


async def test_move_drops_a_late_copy_but_delivers_a_later_equal_message(connect, monkeypatch):
    monkeypatch.setattr(_server_move, "PROPAGATION_S", 0.1)
    monkeypatch.setattr(_server_move, "REPLIES_S", 0.1)
    async with FakeBroker() as one, FakeBroker(info={"server_id": "G"}) as two:
        transport, heard = await connect(f"{one.where},{two.where}"), Heard()
        message = b"MSG a %d 1\r\n%%b\r\n" % transport.subscribe("a", heard).number
        old, new = (one, two) if transport._links.link.where == one.where else (two, one)
        begin = _server_move.ServerMove.begin

        async def begin_with_messages(move):
            old.say(message % b"x" + message % b"y")
            await begin(move)
            await move._old.ping()
            new.say(message % b"x")

        monkeypatch.setattr(_server_move.ServerMove, "begin", begin_with_messages)
        old.say(NOTICE)
        await until(lambda: b"UNSUB" in b"".join(old.lines), "the old connection has unsubscribed")
        new.say(message % b"y" + message % b"z")
        await until(lambda: b"z" in heard.bodies, "the last message has arrived")
        assert heard.bodies == [b"x", b"y", b"y", b"z"]


async def test_transport_stays_until_a_server_in_its_url_accepts(connect):
    async with FakeBroker() as old, FakeBroker(info={"server_id": "G"}) as new, Proxy(old.port) as first:
        urls, attempts = [f"127.0.0.1:{first.port}"], []

        async def resolve():
            attempts.append(None)
            return Endpoint(url=",".join(urls))

        transport = await connect(urls[0], resolve=resolve)
        first._cut = True  # The open connection stays.
        old.say(b'INFO {"ldm": true, "connect_urls": ["%b"]}\r\n' % new.where.encode())
        await until(lambda: new.connections or len(attempts) > 3, "the transport has tried repeatedly")
        await transport.flush(timeout_s=60)
        assert transport.statistics().reconnects == 0
        assert not new.connections, "an advertised address must not get the credentials"
        urls.append(new.where)
        await until(lambda: transport._links.link.where == new.where, "the transport has moved")
        assert transport.statistics().errors == {}


@pytest.mark.parametrize("step", ["before the switch", "after the switch"])
@pytest.mark.parametrize("event", ["close", "old lost", "new lost", "second notice"])
async def test_interrupted_move_leaves_at_most_one_connection(event, step, connect, monkeypatch):
    monkeypatch.setattr(_server_move, "TRANSIT_S", 0.05)
    monkeypatch.setattr(_server_move, "PROPAGATION_S", 0.2)
    monkeypatch.setattr(_server_move, "REPLIES_S", 0.2)
    async with FakeBroker() as one, FakeBroker(info={"server_id": "G"}) as two:
        transport, heard = await connect(f"{one.where},{two.where}"), Heard()
        number, links = transport.subscribe("a", heard).number, transport._links
        old, new = (one, two) if links.link.where == one.where else (two, one)

        def open_connections():
            return [each for each in one.connections + two.connections if not each.is_closing()]

        old.say(NOTICE)
        await until(lambda: b"SUB a" in b"".join(new.lines) if "before" in step else links.links > 1, step)
        if event == "close":
            await transport.close()
            await until(lambda: not open_connections(), "both connections have closed")
            assert not [task for task in asyncio.all_tasks() if task.get_name().startswith("nats-")]
            return
        if event == "second notice":
            new.say(NOTICE)
            await until(lambda: links.links > 2, "the transport has moved twice")
        else:
            (old if event == "old lost" else new).connections[-1].transport.abort()
        await until(
            lambda: links.links > 1 and links.link and not links.leaving and len(open_connections()) == 1, "one remains"
        )
        open_connections()[0].write(b"MSG a %d 1\r\nx\r\n" % number * 2)
        await until(lambda: heard.bodies == [b"x", b"x"], "equal messages arrive")


@pytest.fixture
async def follower(nats_server, connect):
    transport = await connect(nats_server.url)
    await transport.ensure_stream(StreamSpec(name="work", subjects=("w.>",)))
    return await transport.follow("work", ("w.>",), print, after=0)


@pytest.mark.parametrize("lasting", [False, True])
async def test_follower_leaves_a_silent_replica_only_after_a_second_check(lasting, follower, monkeypatch):
    monkeypatch.setattr(_ordered_consumer, "HEARTBEAT_S", 0.0)
    answers = asyncio.Queue()
    answers.put_nowait(True)
    answers.put_nowait(lasting)
    await follower._leave_stopped_replica(SimpleNamespace(replica_has_stopped=answers.get))
    assert ("may be damaged" in follower._wire.statistics().last_error) == lasting


async def test_follower_retries_quickly_only_if_a_server_has_left_a_fast_cluster(follower):
    jetstream = follower._stream
    assert jetstream.consumer_creation_s > 0
    jetstream.window.lag_s, jetstream.consumer_creation_s = float, 0.0
    assert follower._create_s(0) == _ordered_consumer.CREATE_S
    follower._wire._server_left()
    assert follower._create_s(0) == _ordered_consumer.QUICK_S
    jetstream.consumer_creation_s = 1.0
    assert follower._create_s(0) == _ordered_consumer.CREATE_S

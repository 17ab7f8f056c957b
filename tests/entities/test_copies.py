"""Partitions move between copies, and nothing is lost or repeated."""

import asyncio

import pytest

from agentbus import Agent, AgentBusError, Busy, Message, Refused, StreamLimits, Supervision, on, rpc
from agentbus.entities import _machine
from agentbus.entities._codec import EntityTypes, RemoveEntityType
from agentbus.entities._store import EntityStore
from agentbus.errors import StorageFull
from agentbus.runtime._lifecycle._dispatcher import WorkKind
from tests.entities.journal import Journal, Lines, Note, Noted, Read, lines, note, published, simulated, status

pytestmark = pytest.mark.slow

KEYS = [f"k{number}" for number in range(24)]


def dead_lettered(node):
    return node.statistics().agents["journal"].behaviors["note"].dead_lettered


def shares(*nodes):
    return sorted(len(status(node).partitions) for node in nodes)


@pytest.mark.parametrize(("fault", "limit_s"), [("stop", 0.5), ("quarantine", 0.5), ("crash", 2), ("freeze", 6)])
@simulated
async def test_partitions_spread_and_move(sim, fault, limit_s):
    a, b, c = [await sim.node(name, agents=[Journal()]) for name in "abc"]
    await sim.sleep(1)
    assert shares(a, b, c) == [5, 5, 6]
    if fault == "stop":
        await sim.stop("c")
    elif fault == "quarantine":
        await c.cells["journal"].accept(WorkKind(0), quarantined=True)
    else:
        getattr(sim, fault)("c")
    await sim.until(lambda: shares(a, b) == [8, 8], timeout_s=limit_s)


@pytest.mark.parametrize("fault", ["start", "stop", "crash"])
@simulated
async def test_requests_wait_during_a_takeover(sim, fault):
    client = await sim.node("client")
    for name in "ab":
        await sim.node(name, agents=[Journal()])
    await sim.sleep(1)
    for key in KEYS:
        await note(client, key, "x", sleep_s=3)
    if fault == "crash":
        sim.crash("b")
    replies = asyncio.gather(*(lines(client, key, "y") for key in KEYS))
    await sim.sleep(0.5)
    if fault != "crash":
        await (sim.stop("b") if fault == "stop" else sim.node("c", agents=[Journal()]))
    assert await replies == [["x", "y"]] * len(KEYS)


@simulated
async def test_a_request_to_all_copies_runs_once(sim):
    node, *_ = [await sim.node(name, agents=[Journal()]) for name in "abc"]
    await sim.sleep(1)
    assert len(await node.gather(Read(key="k", text="x"), Lines, timeout_s=1)) == 1
    assert await lines(node, "k") == ["x"]


@pytest.mark.parametrize("sent", [False, True])
@pytest.mark.parametrize("slept_s", [10, 100])
@simulated
async def test_a_copy_that_froze_within_a_commit_publishes_nothing_twice(sim, monkeypatch, sent, slept_s):
    send, frozen = EntityStore.send, []

    async def freezing(store, events, markers):
        if not events or frozen:
            return await send(store, events, markers)
        result = await send(store, events, markers) if sent else None
        frozen.append(sim.freeze("a"))
        await sim.sleep(slept_s)
        sim.thaw("a")
        return result or await send(store, events, markers)

    monkeypatch.setattr(EntityStore, "send", freezing)
    limits, stored = StreamLimits(max_age_s=30, duplicate_window_s=1), []
    client = await sim.node("client", durable=limits)
    await sim.node("a", agents=[Journal()], durable=limits)
    await client.transport.follow(
        client.streams.log, [client.subjects.durable("journal.Noted")], stored.append, after=0
    )
    await note(client, "k", "x")
    await sim.until(lambda: frozen)
    await sim.node("b", agents=[Journal()], durable=limits)
    await sim.sleep(slept_s + 50)
    assert len(stored) == 1
    assert await lines(client, "k", "after the marker") == ["x", "after the marker"]
    await sim.sleep(1)
    assert len(stored) == 2


@pytest.mark.parametrize(
    ("poison_s", "healthy_s", "max_deliver"), [(0, 0, None), (0, 0.02, None), (0.05, 0.5, None), (0.05, 0.5, 2)]
)
@simulated
async def test_an_event_that_kills_each_holder_becomes_a_dead_letter(sim, poison_s, healthy_s, max_deliver):
    killed = asyncio.Event()

    class Fatal(Journal):
        @on(Note, key="key", max_deliver=max_deliver)
        async def note(self, note, ctx):
            await self.write(note.text, ctx)

        async def write(self, text, ctx):
            await sim.sleep(poison_s if text == "poison" else healthy_s)
            if text == "poison":
                killed.set()
                sim.crash("a")
                await sim.sleep(1)
            await super().write(text, ctx)

    client = await sim.node("client")
    await sim.node("a", agents={"journal": Fatal()})
    await asyncio.gather(*(note(client, key, "x") for key in KEYS), note(client, "p", "poison"), note(client, "p", "y"))
    for _ in range(16):
        await sim.sleep(4)
        if killed.is_set():
            killed.clear()
            await sim.restart("a")
    (letter,) = await client.dead_letters.ls()
    assert "its process died" in letter.reason
    assert await published(client) == {key: ["x"] for key in KEYS} | {"p": ["y"]}


@simulated
async def test_a_restart_by_supervision_repeats_the_cancelled_handlers(sim):
    class Restarting(Journal):
        supervision = Supervision(on_failure="restart", max_restarts=10)

    node = await sim.node("a", agents={"journal": Restarting({"bad": ValueError})})
    await note(node, "slow", "x", sleep_s=2)
    await note(node, "k", "bad")
    await sim.sleep(30)
    assert (await published(node), node.statistics().agents["journal"].restarts) == ({"slow": ["x"]}, 5)


class Extra(Message, package="journal"):
    key: str


class MoreLines(Message, package="journal"):
    lines: list[str]
    extras: int


class Newer(Journal):
    state = MoreLines

    @on(Extra, key="key")
    async def extra(self, _, ctx):
        ctx.state.extras += 1

    @rpc(Read, Lines, key="key")
    async def read(self, _, ctx):
        return Lines(lines=[*ctx.state.lines, str(ctx.state.extras)])


@pytest.mark.parametrize("frozen", [False, True])
@simulated
async def test_an_older_copy_skips_no_event_of_a_new_type(sim, frozen):
    old = await sim.node("old", agents=[Journal()])
    if frozen:
        sim.freeze("old")
    new = await sim.node("new", agents={"journal": Newer()})
    await new.publish(Extra(key="first"), durable=True)  # A type without any event would be removed automatically.
    await sim.stop("new")
    sim.thaw("old")
    for key in KEYS:
        await old.publish(Extra(key=key), durable=True)
        await note(old, key, "x")
    await sim.sleep(15)
    assert (status(old).partitions, status(old).missing_types) == ((), ("journal.Extra",))
    with pytest.raises(Busy, match="Extra"):
        await lines(old, "k0")
    new = await sim.restart("new")
    assert [await lines(new, key) for key in KEYS] == [["x", "1"]] * len(KEYS)


@pytest.mark.parametrize("change", ["append", "assign", "copy"])
@simulated
async def test_a_rollback_needs_the_type_removed_and_keeps_unknown_fields(sim, change):
    class Assigning(Journal):
        async def write(self, text, ctx):
            if change == "copy":
                ctx.state.CopyFrom(Lines(lines=[text]))
            else:
                ctx.state = Lines(lines=[text])

    await sim.node("first", agents=[Journal()])
    await sim.stop("first")
    new = await sim.node("new", agents={"journal": Newer()})
    await new.publish(Extra(key="k"), durable=True)
    assert await lines(new, "k") == ["1"]
    await sim.stop("new")
    old = await sim.node("old", agents={"journal": Journal() if change == "append" else Assigning()})
    with pytest.raises(Refused, match="not recorded"):
        await old.request(RemoveEntityType(type="journal.Typo"), EntityTypes, to="journal")
    await old.request(RemoveEntityType(type="journal.Extra"), EntityTypes, to="journal")
    assert await lines(old, "k", "x") == ["x"]
    assert await lines(await sim.restart("new"), "k") == ["x", "1"]


@pytest.mark.parametrize("max_deliver", [None, 1])
@simulated
async def test_a_full_bucket_is_reported_and_loses_nothing(sim, max_deliver):
    class Small(Journal):
        max_bytes = 100_000

        @on(Note, key="key", max_deliver=max_deliver)
        async def note(self, note, ctx):
            await self.write(note.text, ctx)

    class Large(Small):
        max_bytes = 1 << 20

    node = await sim.node("a", agents={"journal": Small()})
    await note(node, "k", "x" * 60_000)
    await sim.sleep(2 if max_deliver else 30)
    assert status(node).bucket_full
    with pytest.raises(StorageFull, match="--max-bytes entity-journal="):
        await lines(node, "k", "refused")
    await sim.stop("a")
    node = await sim.node("b", agents={"journal": Large()})
    assert await lines(node, "k") == ["x" * 60_000]
    assert dead_lettered(node) == 0


@pytest.mark.parametrize("cause", ["stopped", "frozen", "stuck"])
@simulated
async def test_events_of_a_key_outlast_the_age_limit(sim, monkeypatch, cause):
    monkeypatch.setattr(_machine, "READ_AHEAD_BYTES", 1)
    limits, failing = StreamLimits(max_age_s=5, duplicate_window_s=1), {"x": OSError} if cause == "stuck" else {}
    client = await sim.node("client", durable=limits)
    await sim.node("a", agents=[Journal(failing)], durable=limits)
    if cause == "stopped":
        await sim.stop("a")
    if cause == "frozen":
        sim.partition(["a"], ["broker"])
    for _ in range(120):
        await note(client, "k", "x")
        await sim.sleep(0.2)
    failing.clear()
    sim.heal()
    if cause == "stopped":
        await sim.restart("a")
    await sim.sleep(30)
    assert len(await lines(client, "k")) == 120


def limited(runs, max_deliver=1):
    class Limited(Journal):
        @on(Note, key="key", max_deliver=max_deliver)
        async def note(self, note, ctx):
            runs.append(ctx.delivery.attempt)
            await super().note(note, ctx)

    return {"journal": Limited()}


@pytest.mark.parametrize(("max_deliver", "attempts"), [(1, [1]), (2, [1, 2]), (None, [1, 1, 1])])
@simulated
async def test_max_deliver_counts_an_attempt_that_a_stop_interrupts(sim, max_deliver, attempts):
    runs = []
    await note(await sim.node("a", agents=limited(runs, max_deliver)), "k", "x", sleep_s=40)
    for _ in range(max_deliver or 2):
        await sim.sleep(1)
        node = await sim.restart("a")
    assert await lines(node, "k") == ([] if max_deliver else ["x"])
    assert (runs, dead_lettered(node)) == (attempts, 1 if max_deliver else 0)


@pytest.mark.parametrize("durations", [[20], [8.1, 40]])
@simulated
async def test_a_handover_waits_for_the_last_attempt_of_max_deliver(sim, durations):
    runs = []
    first = await sim.node("a", agents=limited(runs))
    for sleep_s in durations:
        for key in KEYS:
            await note(first, key, "x", sleep_s=sleep_s)
    await sim.sleep(1)
    second = await sim.node("b", agents=limited(runs))
    await sim.sleep(sum(durations) + 2)
    assert runs == [1] * len(KEYS) * len(durations)
    assert await published(first) == {key: ["x"] * len(durations) for key in KEYS}
    assert shares(first, second) == [8, 8]


class Calling(Journal):
    @rpc(Read, Lines, key="key")
    async def read(self, read, ctx):
        await asyncio.sleep(2 if ctx.key == "s" else 0.1)
        return Lines(lines=await lines(ctx, read.text[0], read.text[1:]) if read.text else [])


@pytest.mark.parametrize(
    ("paths", "refused"),
    [(["kk"], 1), (["klmk"], 1), (["kl", "lk"], 1), (["kl", "lm", "mk"], 1), (["ks", "lk", "mk"], 0)],
)
@simulated
async def test_a_cycle_of_requests_refuses_one_request(sim, paths, refused):
    node, _ = [await sim.node(name, agents={"journal": Calling()}) for name in "ab"]
    await sim.sleep(1)
    results = await asyncio.gather(*(lines(node, path[0], path[1:]) for path in paths), return_exceptions=True)
    errors = [each for each in results if each != []]
    assert [(type(each), "a cycle of requests" in str(each)) for each in errors] == [(Refused, True)] * refused


@simulated
async def test_an_outbox_is_not_sent_again_after_the_age_limit(sim, monkeypatch):
    send, ids = EntityStore.send, []

    class Listener(Agent):
        @on(Noted, durable="listener")
        async def noted(self, _, ctx):
            ids.append(ctx.message_id)

    async def dying(store, events, markers):
        result = await send(store, events, markers)
        if events:
            monkeypatch.undo()
            sim.crash("a")
        return result

    monkeypatch.setattr(EntityStore, "send", dying)
    client = await sim.node("client", agents=[Listener()], durable=StreamLimits(max_age_s=200))
    await sim.node("a", agents=[Journal()])
    await note(client, "k", "x")
    await sim.sleep(230)
    await sim.restart("a")
    await sim.sleep(1)
    assert len(ids) == 1


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("change", "takes_s"), [("start", 4), ("start", 40), ("upgrade", 4), ("stop", 4)])
@simulated
async def test_slow_requests_survive_an_orderly_change_of_copies(sim, change, takes_s):
    class Slow(Journal):
        async def write(self, text, ctx):
            await asyncio.sleep(takes_s)
            await super().write(text, ctx)

    class Upgraded(Slow):
        extra = Newer.extra

    client = await sim.node("client")
    for name in "ab":
        await sim.node(name, agents={"journal": Slow()})
    await sim.sleep(1)
    replies = asyncio.gather(*(lines(client, key, "x", timeout_s=200) for key in KEYS * 3))
    await sim.sleep(0.5)
    await (
        sim.stop("b")
        if change == "stop"
        else sim.node("c", agents={"journal": Upgraded() if change == "upgrade" else Slow()})
    )
    await replies
    assert await published(client) == {key: ["x"] * 3 for key in KEYS}


@pytest.mark.parametrize("topic", [">", ""])
@simulated
async def test_an_older_copy_skips_no_event_of_a_new_method(sim, topic):
    class Both(Journal):
        @on(Note, key="text", topic=topic)
        async def credit(self, _, ctx):
            await self.write("credit", ctx)

    old = await sim.node("old", agents=[Journal()])
    await sim.node("new", agents={"journal": Both()})
    await sim.sleep(1)
    for key in KEYS:
        await note(old, "payer", key)
    assert [await lines(old, key) for key in KEYS] == [["credit"]] * len(KEYS)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (["eu"], ["us", "eu"]),
        (["eu", "us"], ["us", "eu"]),
        (["eu", "us", "eu"], ["eu", "eu", "us"]),
        ([">"], ["us", ">"]),
        (["eu", ">"], [">", "eu"]),
        (["us", "eu"], ["eu", ">"]),
    ],
)
@simulated
async def test_a_new_release_may_reorder_the_methods_of_a_type(sim, before, after):
    def release(topics):
        def method(name, topic):
            async def handle(self, _, ctx):
                ctx.state.lines.append("handled")

            handle.__name__ = name
            return on(Noted, key="text", topic=topic)(handle)

        methods = {name: method(name, topic) for name, topic in zip("abc", topics, strict=False)}
        return {"journal": type("Release", (Journal,), methods)()}

    await sim.node("old", agents=release(before))
    new = await sim.node("new", agents=release(after))
    await sim.stop("old")
    await new.publish(Noted(text="k"), topic="eu", durable=True)
    assert await lines(new, "k") == ["handled"] * sum(topic != "us" for topic in after)


@pytest.mark.parametrize(
    ("fixed_keys", "expected"),
    [
        (("text", "key"), {"K": ["x"], "L": ["x"]}),
        (("key", lambda note: note.text.lower()), {"K": ["x"], "l": ["x"]}),
        ((lambda note: note.key.lower(), lambda note: note.text.lower()), {"K": ["x"]}),
    ],
)
@simulated
async def test_a_dead_letter_never_returns_to_a_key_that_has_handled_it(sim, fixed_keys, expected):
    def release(keys, broken):
        class Transfer(Journal):
            former_keys = {Note: ("key", "text")}  # noqa: RUF012

            @on(Note, key=keys[0])
            @on(Note, key=keys[1])
            async def note(self, _, ctx):
                await self.write("bad" if ctx.key == broken else "x", ctx)

        return {"journal": Transfer({"bad": ValueError})}

    await note(await sim.node("old", agents=release(("key", "text"), "L")), "K", "L")
    await sim.sleep(10)
    await sim.stop("old")
    node = await sim.node("new", agents=release(fixed_keys, ""))
    for _ in range(2):
        for letter in await node.dead_letters.ls():
            await node.dead_letters.retry(letter.number)
        await sim.sleep(1)
    assert (await published(node), len(await node.dead_letters.ls())) == (expected, 2 - len(expected))


@simulated
async def test_an_entity_without_events_warns_of_its_bucket(sim):
    class Asked(Journal):
        note = cancel = None
        max_bytes = 104_000

    node = await sim.node("a", agents={"journal": Asked()})
    for number in range(40):
        await lines(node, str(number), "x" * 2000)
    await sim.stop("a")
    await sim.restart("a")
    await sim.sleep(3)
    assert sum("entity is nearly full" in entry["event"] for entry in sim.logs) == 2


@simulated
async def test_healing_does_not_blame_the_holder_of_a_bad_key(sim):
    client = await sim.node("client")
    nodes = [await sim.node(name, agents=[Journal({"bad": KeyError})], healing=True) for name in "abc"]
    for number in range(60):
        await sim.sleep(0.5)
        with pytest.raises(AgentBusError, match="KeyError"):
            await lines(client, "k", "bad")
        await lines(client, str(number))
        assert shares(*nodes) == [5, 5, 6]


@simulated
async def test_healing_moves_the_keys_of_a_broken_copy(sim):
    client = await sim.node("client")
    for name in "abc":
        broken = await sim.node(name, agents=[Journal({"x": OSError} if name == "c" else {})], healing=True)
    await sim.sleep(10)
    for number in range(200):
        await note(client, str(number), "x")
        await sim.sleep(0.1)
        if not status(broken).partitions:
            break
    await sim.sleep(2)
    assert len(await published(client)) == number + 1


@simulated
async def test_keys_that_waited_for_a_retry_are_not_suspected_of_crashes(sim):
    failing = {"x": OSError}
    node = await sim.node("a", agents=[Journal(failing)])
    for key in KEYS:
        await note(node, key, "x", sleep_s=5)
    for _ in range(3):
        await sim.sleep(5)
        sim.crash("a")
        node = await sim.restart("a")
    failing.clear()
    await sim.sleep(10)
    assert len(await published(node)) == len(KEYS)


@simulated
async def test_a_backlog_runs_concurrently_after_several_unrelated_crashes(sim):
    node = await sim.node("a", agents=[Journal()])
    for key in KEYS:
        await note(node, key, "x", sleep_s=10)
    for _ in range(4):
        await sim.sleep(4)
        sim.crash("a")
        node = await sim.restart("a")
    await sim.sleep(15)
    assert len(await published(node)) == len(KEYS)


class Unhurried(Journal):
    def __init__(self, begun, takes_s):
        super().__init__()
        self.begun, self.takes_s = begun, takes_s

    async def write(self, text, ctx):
        self.begun.append(text)
        await asyncio.sleep(self.takes_s)
        await super().write(text, ctx)


@pytest.mark.parametrize(("events", "remind_s", "takes_s"), [(1, 0, 4), (1, 1, 8), (6, 0, 4), (1, 1, 15)])
@simulated
async def test_a_new_copy_repeats_no_handler(sim, events, remind_s, takes_s):
    begun = []
    a = await sim.node("a", agents={"journal": Unhurried(begun, takes_s)})
    for key in KEYS * events:
        await note(a, key, "x", remind_s=remind_s)
    b = await sim.node("b", agents={"journal": Unhurried(begun, takes_s)})
    await sim.until(lambda: shares(a, b) == [8, 8], timeout_s=20 if takes_s < 10 else 35, every_s=1)
    await sim.sleep(31)
    assert await published(a) == {key: ["x"] * events + ["ring x"] * remind_s for key in KEYS}
    assert len(begun) == len(KEYS) * (events + remind_s)


@pytest.mark.parametrize("work", ["request", "event", "reminder"])
@simulated
async def test_a_quarantine_rolls_running_handlers_back(sim, work):
    begun, before = [], ["x"] * (work == "reminder")
    node = await sim.node("a", agents={"journal": Unhurried(begun, 0.5)})
    sent = asyncio.create_task(lines(node, "k", "x") if work == "request" else note(node, "k", "x", remind_s=1))
    await sim.until(lambda: len(begun) > len(before))
    await node.cells["journal"].accept(WorkKind(0), quarantined=True)
    await sim.sleep(3)
    assert isinstance(sent.exception(), Busy) == (work == "request")
    assert (await published(node)).get("k", []) == before

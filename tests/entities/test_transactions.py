"""A handler is a transaction, and each key has one order."""

import asyncio

import pytest

from agentbus import Agent, Busy, HandlerFailed, Refused, middleware, on, rpc
from agentbus._inspection._entity_problems import _of_entity
from agentbus._lowlevel.frames import UserSpeaker
from agentbus.entities import _due_index, _entry_cache, _follower, _machine, reminder
from agentbus.entities._codec import DUE, DeleteEntityKey, EntityKeyDeleted
from agentbus.entities._model import due_key, entry_key
from agentbus.errors import ConfigurationError, PayloadTooLarge, SchemaMismatch
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from agentbus.users import User
from tests.entities.journal import (
    Cancel,
    Journal,
    Lines,
    Note,
    Noted,
    Read,
    Ring,
    lines,
    note,
    published,
    simulated,
    status,
)


@pytest.mark.slow
@pytest.mark.parametrize("key", ["k", "a.b *>\n", "ü" * 128])
@simulated
async def test_events_requests_and_reminders_share_one_order(sim, key):
    node = await sim.node("a", agents=[Journal()])
    await note(node, key, "one", remind_s=10, sleep_s=1)
    await node.publish(Cancel(key=key), durable=True)
    await note(node, key, "two", remind_s=5)
    assert await lines(node, key, "asked") == ["one", "cancel", "two", "asked"]
    await sim.sleep(20)
    assert await published(node) == {key: ["one", "cancel", "two", "asked", "ring two"]}


@simulated
async def test_a_failing_event_blocks_only_its_key_until_it_is_a_dead_letter(sim):
    failing = {"bad": ValueError}
    node = await sim.node("a", agents=[Journal(failing)])
    for key, text in (("k", "bad"), ("k", "next"), ("other", "free")):
        await note(node, key, text, remind_s=text == "bad" and 1.0)
    await sim.sleep(1)
    assert (await published(node), status(node).retrying, status(node).backlog) == ({"other": ["free"]}, 1, 2)
    assert await lines(node, "k") == ["next"]
    (letter,) = await node.dead_letters.ls()
    assert (letter.attempts, letter.behavior, letter.reason) == (5, "journal.note", "ValueError: bad")
    failing.clear()
    await node.dead_letters.retry(letter.number)
    await sim.sleep(2)
    assert await lines(node, "k") == ["next", "bad", "ring bad"] == (await published(node))["k"]


@simulated
async def test_a_failing_reminder_becomes_a_dead_letter_that_can_be_retried(sim):
    failing = {"ring x": ValueError}
    node = await sim.node("a", agents=[Journal(failing)])
    for key in "kl":
        await note(node, key, "x", remind_s=1)
    await sim.sleep(10)
    failing.clear()
    for letter in await node.dead_letters.ls():
        assert (letter.attempts, letter.behavior) == (5, "journal.ring")
        await node.dead_letters.retry(letter.number)
    assert await lines(node, "k") == await lines(node, "l") == ["x", "ring x"]


@simulated
async def test_reminders_keep_their_place_after_an_outage(sim):
    client = await sim.node("client")
    await sim.node("a", agents=[Journal()])
    await note(client, "early", "x", remind_s=60)
    await sim.sleep(1)
    sim.crash("a")
    await note(client, "late", "x", remind_s=60)
    for key in ("early", "late"):
        await sim.sleep(40)
        await client.publish(Cancel(key=key), durable=True)
    await sim.restart("a")
    assert await lines(client, "early") == ["x", "cancel"]
    assert await lines(client, "late") == ["x", "ring x", "cancel"]


@pytest.mark.slow
@simulated
async def test_more_reminders_than_fit_into_memory_all_run_on_time(sim, monkeypatch):
    monkeypatch.setattr(_due_index, "MAX_KEYS", 2)
    monkeypatch.setattr(_entry_cache, "CACHED_KEYS", 1)
    node = await sim.node("a", agents=[Journal()])
    for number in range(200):
        await note(node, f"k{number}", "x", remind_s=10 + number % 2 * 20)
    for expected in (100, 200):
        await sim.sleep(16)
        assert list((await published(node)).values()).count(["x", "ring x"]) == expected
        node = await sim.restart("a")


@pytest.mark.slow
@simulated
async def test_a_stuck_key_leaves_its_events_in_the_log(sim, monkeypatch):
    monkeypatch.setattr(_machine, "READ_AHEAD_BYTES", 20_000)
    monkeypatch.setattr(_follower, "BUFFER_BYTES", 20_000)
    failing, texts = {"0": OSError}, [str(number) for number in range(300)]
    node = await sim.node("a", agents=[Journal(failing)])
    for text in texts:
        await note(node, "stuck", text)
        await note(node, "free", text + "!")
    assert len(await lines(node, "free")) == 300
    assert sum(each.event_bytes for each in node.cells["journal"].service.held.values()) <= 20_000
    sim.crash("a")
    node = await sim.restart("a")
    assert len(await lines(node, "free")) == 300
    failing.clear()
    assert await lines(node, "stuck") == texts


@pytest.mark.parametrize(("error", "received"), [(Refused, Refused), (ValueError, HandlerFailed)])
@simulated
async def test_a_failing_request_is_rolled_back(sim, error, received):
    node = await sim.node("a", agents=[Journal({"bad": error})])
    with pytest.raises(received):
        await lines(node, "k", "bad")
    assert (await lines(node, "k"), await published(node)) == ([], {})


@simulated
async def test_reads_write_nothing_to_the_log(sim):
    node = await sim.node("a", agents=[Journal()])
    before = await node.transport.stream_state(node.streams.log)
    for _ in range(20):
        await lines(node, "k")
        await sim.sleep(1)
    assert (await node.transport.stream_state(node.streams.log)).last == before.last


def acting(action, **options):
    class Acting(Journal):
        @rpc(Read, Lines, key="key", **options)
        async def read(self, read, ctx):
            if read.text:
                ctx.state.lines.append(read.text)
                await action(ctx)
            return ctx.state

    return {"journal": Acting()}


@pytest.mark.parametrize(
    ("state", "events", "size", "reminders", "problem"),
    [
        (32 << 20, 0, 0, 0, "bytes of state"),
        (0, 2, 32 << 20, 0, "bytes of outgoing"),
        (0, 0, 0, 257, "257 reminders"),
        (0, 0, 32 << 20, 2, "bytes of reminders"),
    ],
)
@simulated
async def test_a_handler_above_a_limit_commits_nothing(sim, state, events, size, reminders, problem):
    async def exceed(ctx):
        ctx.state.lines.append("x" * state)
        for _ in range(events):
            await ctx.publish(Noted(text="x" * size), durable=True)
        for number in range(reminders):
            ctx.remind(str(number), Ring(text="x" * size), after_s=0)

    node = await sim.node("a", agents=acting(exceed))
    with pytest.raises(PayloadTooLarge, match=problem):
        await lines(node, "k", "go")
    assert (await lines(node, "k"), await published(node)) == ([], {})


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size"), [(256, 1), (1, 500_000)])
@simulated
async def test_handlers_with_many_or_large_events_are_divided_among_commits(sim, count, size):
    async def publish(ctx):
        for _ in range(count):
            await ctx.publish(Noted(key=ctx.key, text="x" * size), durable=True)

    node = await sim.node("a", agents=acting(publish))
    await asyncio.gather(*(lines(node, key, "go") for key in "kkkklm"))
    assert {key: len(texts) / count for key, texts in (await published(node)).items()} == {"k": 4, "l": 1, "m": 1}


@simulated
async def test_retrying_middleware_starts_from_a_clean_transaction(sim):
    keys, received = [], []

    class Listener(Agent):
        @on(Ring)
        async def ring(self, ring, ctx):
            received.append(ring.text)

    async def fail_once(ctx):
        keys.append(ctx.idempotency_key)
        await ctx.publish(Noted(key="k", text="once"), durable=True)
        await ctx.publish(Ring(text="live"))
        if len(keys) == 1:
            raise Busy("later")

    node = await sim.node("a", agents={"listener": Listener(), **acting(fail_once, middleware=(middleware.retry(),))})
    assert await lines(node, "k", "go") == ["go"]
    await sim.sleep(1)
    assert (await published(node), received) == ({"k": ["once"]}, ["live"])
    await lines(node, "k", "go")
    assert keys[0] == keys[1] != keys[2]


@simulated
async def test_a_context_refuses_changes_after_its_handler(sim):
    kept = asyncio.Queue()
    await lines(await sim.node("a", agents=acting(kept.put)), "k", "go")
    with pytest.raises(ConfigurationError, match="has ended"):
        await (ctx := kept.get_nowait()).publish(Noted(), durable=True)
    with pytest.raises(ConfigurationError, match="another name"):
        ctx.speaking_as("other")


@pytest.mark.parametrize(
    ("name", "message", "after_s"), [("x", Note(), 1), ("x", Ring(), float("nan")), ("x", Ring(), "1"), (1, Ring(), 1)]
)
@simulated
async def test_remind_refuses_invalid_arguments(sim, name, message, after_s):
    async def remind(ctx):
        ctx.remind(name, message, after_s=after_s)

    with pytest.raises(HandlerFailed, match="ConfigurationError"):
        await lines(await sim.node("a", agents=acting(remind)), "k", "go")


@pytest.mark.slow
@simulated
async def test_each_event_without_a_usable_key_is_one_dead_letter(sim):
    node, *_ = [await sim.node(name, agents=[Journal()]) for name in "abc"]
    for key in ("", "x" * 257):
        await note(node, key, "x")
        with pytest.raises(SchemaMismatch, match="not a usable key"):
            await lines(node, key)
    for body in (b"\xff", b"\x00\x01\xff", b"\x00\x02"):
        await node.transport.store(node.subjects.durable("journal.Note"), body, message_id=body.hex())
    await sim.sleep(5)
    assert len(await node.dead_letters.ls()) == 5


@simulated
async def test_an_event_with_two_keys_is_retried_only_for_the_failed_key(sim):
    class Both(Journal):
        @on(Note, key="text")
        async def credit(self, note, ctx):
            await self.write(f"from {note.key}", ctx)

    failing = {"from k": ValueError}
    node = await sim.node("a", agents={"journal": Both(failing)}, middleware=(middleware.dedupe(),))
    await note(node, "k", "l")
    await note(node, "k", "k")
    await sim.sleep(10)
    assert await published(node) == {"k": ["l"]}
    failing.clear()
    for letter in await node.dead_letters.ls():
        await node.dead_letters.retry(letter.number)
    assert (await lines(node, "k"), await lines(node, "l")) == (["l", "k", "from k"], ["from k"])


@pytest.mark.slow
@simulated
async def test_an_operator_deletes_a_key_with_its_reminders(sim):
    node = await sim.node("a", agents=[Journal()])
    await note(node, "k", "x", remind_s=5)
    for existed in (True, False):
        assert (await node.request(DeleteEntityKey(key="k"), EntityKeyDeleted, to="journal")).existed is existed
    await sim.sleep(70)
    assert await published(node) == {"k": ["x"]}
    # A killed nats-server would restore the old value of a key whose deletion marker has expired.
    (subject,) = await node.transport.subjects("KV_default_entity-journal", "$KV.*.*.*.*")
    assert subject.endswith(entry_key("k"))


@simulated
async def test_the_user_trace_and_origin_pass_through_requests_and_reminders(sim):
    seen = []

    class Listener(Agent):
        @on(Noted, durable="listener")
        async def noted(self, _, ctx):
            seen.append((ctx.user.subject, ctx.trace[3:35], ctx.origin))

    async def remind(ctx):
        ctx.remind("bell", Ring(text="ring"), after_s=1)

    client = await sim.node("client", agents=[Listener()])
    client.bus.users.gateways["client"] = True
    for name in "ab":
        await sim.node(name, agents=acting(remind))
    for key in "klmnop":
        await lines(UserSpeaker(client.with_trace(f"00-{'a' * 32}-{'b' * 16}-01"), User("idp", "ann")), key, "go")
    await sim.sleep(3)
    assert seen == [("ann", "a" * 32, "client")] * 6


@simulated
async def test_a_request_just_after_a_deadline_waits_for_the_reminder(sim):
    node = await sim.node("a", agents=[Journal()])
    await note(node, "k", "x", remind_s=1)
    await sim.sleep(1.01)
    assert await lines(node, "k", timeout_s=0.2) == ["x", "ring x"]


@simulated
async def test_a_waiting_request_does_not_run_after_its_caller_has_left(sim):
    node = await sim.node("a", agents=[Journal()])
    await note(node, "k", "x", sleep_s=5)
    for request in (lines(node, "k", "expired", timeout_s=1), lines(node, "k", "cancelled")):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(request, 2)
    assert await lines(node, "k") == ["x"]


@pytest.mark.parametrize("failing", ["x", "ring x"])
@simulated
async def test_a_retry_timer_that_fires_at_once_does_not_run_a_key_twice(sim, monkeypatch, failing):
    """On a busy uvloop, a timer can run before the callback of the task that has set it."""
    loop, errors = asyncio.get_running_loop(), {failing: ValueError}
    call_later = loop.call_later

    def hurried(delay_s, *call, **options):
        if delay_s != 0.2:
            return call_later(delay_s, *call, **options)
        errors.clear()
        return loop.call_soon(*call, **options)

    node = await sim.node("a", agents=[Journal(errors)])
    monkeypatch.setattr(loop, "call_later", hurried)
    await note(node, "k", "x", remind_s=3, sleep_s=1)
    await note(node, "k", "y")
    await sim.sleep(5)
    assert await published(node) == {"k": ["x", "y", "ring x"]}


@simulated
async def test_an_outdated_entry_of_the_reminder_index_is_removed(sim):
    await lines(await sim.node("a", agents=[Journal()]), "k", "x")
    client = await sim.node("client")
    bucket = await Bucket.open(client.transport, "entity-journal", realm="default")
    for key in "kl":
        await bucket.put(due_key(key), DUE.pack(1.0))
    await sim.restart("a")
    await sim.sleep(1)
    assert (await bucket.keys("due.>"), await lines(client, "k"), await lines(client, "l")) == ((), ["x"], [])


@pytest.mark.slow
@pytest.mark.parametrize(("after_s", "takes_s", "runs"), [(0, 0.5, None), (1, 2, None), (1, 1, None), (10, 0.1, 30)])
@simulated
async def test_a_repeating_reminder_does_not_starve_its_key(sim, after_s, takes_s, runs):
    class Repeating(Journal):
        @reminder(Ring)
        async def ring(self, ring, ctx):
            await asyncio.sleep(takes_s)
            ctx.state.lines.append("ring")
            ctx.remind("bell", ring, after_s=after_s)

    await note(await sim.node("client"), "k", "x", remind_s=5)
    await sim.sleep(270)
    node = await sim.node("a", agents={"journal": Repeating()})
    await sim.sleep(30)
    await node.publish(Cancel(key="k"), durable=True)
    found = await lines(node, "k", timeout_s=5)
    assert found[-1] == "cancel"
    assert runs in (None, found.count("ring"))


@pytest.mark.parametrize("cancelled", ["x", "ring x"])
@simulated
async def test_a_handler_that_cancels_its_task_uses_up_its_attempts(sim, cancelled):
    class Cancelling(Journal):
        async def write(self, text, ctx):
            if text == cancelled:
                asyncio.current_task().cancel()
                await asyncio.sleep(1)

    node = await sim.node("a", agents={"journal": Cancelling()})
    await note(node, "k", "x", remind_s=1)
    with pytest.raises(Busy, match="rolled back"):
        await lines(node, "l", cancelled)
    await sim.sleep(10)
    assert [letter.attempts for letter in await node.dead_letters.ls()] == [5]


@simulated
async def test_an_assigned_state_is_copied(sim):
    start = Lines()

    async def assign(ctx):
        ctx.state = start
        ctx.state = state = ctx.state
        state.lines.append(ctx.key)

    node = await sim.node("a", agents=acting(assign))
    assert [await lines(node, key, "go") for key in "kl"] == [["k"], ["l"]]


def test_a_reminder_outlives_the_log():
    async def scenario(sim):
        node = await sim.node("a", agents=[Journal()])
        await note(node, "k", "x", remind_s=365 * 86400)
        await lines(node, "k")
        await sim.stop("a")
        await sim.sleep(395 * 86400)
        node = await sim.restart("a")
        await sim.sleep(3)
        assert await published(node) == {"k": ["ring x"]}

    Simulation(limit_s=1e8).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("takes_s", "links", "keys"), [(7, 2, 1), (3, 12, 1), (1, 12, 8)])
@simulated
async def test_a_slow_chain_of_reminders_keeps_its_place_after_an_outage(sim, takes_s, links, keys):
    class Chain(Journal):
        @reminder(Ring, concurrency=1)
        async def ring(self, ring, ctx):
            await asyncio.sleep(takes_s)
            ctx.state.lines.append("ring")
            if len(ctx.state.lines) <= links:
                ctx.remind("bell", ring, after_s=5)

    client = await sim.node("client")
    for key in range(keys):
        await note(client, str(key), "x", remind_s=5)
    await sim.sleep(100)
    await client.publish(Cancel(key="0"), durable=True)
    await sim.sleep(10)
    await sim.node("a", agents={"journal": Chain()})
    assert await lines(client, "0") == ["x", *["ring"] * links, "cancel"]


@pytest.mark.slow
@simulated
async def test_a_blocked_key_is_named_in_the_log_and_to_its_callers(sim):
    node = await sim.node("a", agents=[Journal({"bad": OSError})])
    await note(node, "failing", "bad")
    await note(node, "hanging", "x", sleep_s=100)
    with pytest.raises(TimeoutError, match="'failing' of 'journal' is blocked"):
        await lines(node, "failing", timeout_s=45)
    assert {entry["key"] for entry in sim.logs if "key" in entry} == {"failing", "hanging"}
    for expected in ([], [("stalled/journal", 1)]):
        problems = _of_entity("journal", {"a": status(node)}, (), "default", "entity-journal")
        assert [(each.key, each.count) for each in problems] == expected
        await sim.sleep(20)


@pytest.mark.slow
@simulated
async def test_reminders_that_overrun_together_do_not_starve_their_key(sim):
    class Polling(Journal):
        @reminder(Ring)
        async def ring(self, ring, ctx):
            await asyncio.sleep(5)
            for name in "abc" if ring.text == "ring x" else ring.text:
                ctx.remind(name, Ring(text=name), after_s=10)

    node = await sim.node("a", agents={"journal": Polling()})
    await note(node, "k", "x", remind_s=1)
    await sim.sleep(300)
    assert await lines(node, "k", timeout_s=25) == ["x"]

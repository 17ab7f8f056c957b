"""Sessions in a store: one turn at a time, nothing that was stored is lost, and a limit."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, AgentBusError, Context, Node, on, on_start, rpc
from agentbus.conversations._chat_types import Call, Said
from agentbus.conversations.sessions import (
    SessionFull,
    SessionInfo,
    SessionLost,
    delete_session,
    list_sessions,
    session,
)
from agentbus.conversations.sessions._history_trimming import NO_RESULT
from agentbus.errors import CheckpointInvalid, ConfigurationError, DeadlineExceeded, ModelUnavailable
from agentbus.storage import Bucket
from agentbus.testing import Simulation
from tests.counted_calls import counted_calls


class Clerk(Agent):
    """An agent with sessions."""

    ctx: Context

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.ctx = ctx

    @rpc(StringValue, Int64Value)
    async def count(self, name: StringValue, ctx: Context) -> Int64Value:
        """How many messages a session has."""
        async with session(ctx, name.value) as conversation:
            return Int64Value(value=len(conversation.said))


async def clerk(sim: Simulation, name: str, agent: str = "clerk") -> Context:
    """The context of an agent on a new node."""
    made = Clerk()
    await sim.node(name, agents={agent: made})
    return made.ctx


def user(text: str) -> Said:
    return Said("user", text)


def answer(text: str) -> Said:
    return Said("assistant", text)


async def history(ctx: Context, name: str = "anna") -> list[Said]:
    async with session(ctx, name, limit=16 << 20) as found:
        return list(found.said)


def test_the_next_process_finds_what_was_said() -> None:
    async def scenario(sim: Simulation) -> None:
        one, two, other = await clerk(sim, "a"), await clerk(sim, "b"), await clerk(sim, "c", "other")
        said = [
            user(""),
            answer("Grüße 🦊\0"),
            Said("assistant", "", (Call("1", "f", "{}"),)),
            Said("tool", "", (), "1"),
        ]
        async with session(one, "anna") as conversation:
            assert (conversation.name, conversation.ctx, conversation.said) == ("anna", one, ())
            await conversation.add(*said[:2])
            await conversation.add(*said[2:])
            await conversation.add()
            assert list(conversation.said) == said
        assert await history(two) == said
        assert await history(two, "Anna") == await history(other) == []

    Simulation().run(scenario)


@pytest.mark.slow
def test_a_long_history_is_whole_and_quick() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        said = [user(f"{number} " * 40) for number in range(1000)]
        async with session(ctx, "anna", limit=1 << 20) as conversation:
            with counted_calls() as calls:
                for each in said:
                    await conversation.add(each)
        assert await history(ctx) == said
        assert calls.number < 1_000_000, "each message takes about 500 calls"
        large = user("é" * (1 << 20))  # 2 MiB
        async with session(ctx, "anna", limit=12 << 20) as conversation:
            for _ in range(5):
                await conversation.add(large)
        assert await history(ctx) == [*said, *[large] * 5]

    Simulation().run(scenario)


def test_one_turn_waits_for_another_and_sessions_do_not_wait_for_one_another() -> None:
    async def scenario(sim: Simulation) -> None:
        contexts = [await clerk(sim, name) for name in "ab"]

        async def turn(number: int, name: str) -> None:
            async with session(contexts[number % 2], name) as conversation:
                before = len(conversation.said)
                await conversation.add(user(str(number)))
                await sim.sleep(1.0)
                await conversation.add(answer(str(number)))
                assert len(conversation.said) == before + 2

        await asyncio.gather(*(turn(number, "anna") for number in range(6)), turn(7, "ben"))
        said = await history(contexts[0])
        assert sorted(each.text for each in said[::2]) == [str(number) for number in range(6)]
        assert [each.text for each in said[::2]] == [each.text for each in said[1::2]]
        assert sim.now() < 8.0
        began_s = sim.now()
        await asyncio.gather(*(turn(number, f"{number}") for number in range(20)))
        assert sim.now() - began_s < 1.1

    Simulation().run(scenario)


def test_a_killed_turn_is_followed_within_seconds_and_its_calls_are_answered() -> None:
    async def scenario(sim: Simulation) -> None:
        one, two = await clerk(sim, "a"), await clerk(sim, "b")
        asks = Said("assistant", "", (Call("1", "look", "{}"), Call("2", "look", "{}")))

        async def dies() -> None:
            async with session(one, "anna") as conversation:
                await conversation.add(user("Hello"), asks, Said("tool", "found", call_id="1"))
                await sim.sleep(100.0)

        dying = asyncio.create_task(dies())
        await sim.sleep(5.0)
        sim.crash("a")
        dying.cancel()
        killed_s = sim.now()
        said = await history(two)
        assert sim.now() - killed_s < 5.0
        assert said[2:] == [Said("tool", "found", call_id="1"), Said("tool", NO_RESULT, call_id="2")]
        assert await history(two) == said
        await asyncio.wait({dying})

    Simulation().run(scenario)


def test_a_turn_that_was_only_paused_can_not_write_any_more() -> None:
    async def scenario(sim: Simulation) -> None:
        one, two = await clerk(sim, "a"), await clerk(sim, "b")
        async with session(one, "anna") as conversation:
            await conversation.add(user("one"))
            sim.freeze("a")
            async with session(two, "anna") as other:
                assert list(other.said) == [user("one")]
                sim.thaw("a")
                for _ in range(2):
                    with pytest.raises(SessionLost, match="session 'anna': another turn"):
                        await conversation.add(user("late"))
                await other.add(user("two"))
        assert await history(one) == [user("one"), user("two")]

    Simulation().run(scenario)


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize(("fault", "repair"), [("disconnect", "reconnect"), ("freeze", "thaw"), ("pause", "resume")])
def test_turn_that_stalls_as_it_opens_a_session_does_not_fence_off_its_successor(fault, repair, is_new):
    class Stalling(Clerk):
        outcome = None

        @on(StringValue)
        async def read(self, event, ctx):
            try:
                self.outcome = await history(ctx)
            except AgentBusError as error:
                self.outcome = error

    async def scenario(sim):
        stalling = Stalling()
        await sim.node("a", agents={"clerk": stalling})
        successor = await clerk(sim, "b")
        if not is_new:
            await history(successor)
        stalled = asyncio.Event()

        def stall():
            getattr(sim, fault)("a")
            stalled.set()

        def stall_after_leaving_the_queue():
            sim.at_event("store", stall, source="a", subject=".queue")

        sim.at_event("store", stall_after_leaving_the_queue, source="a", subject=".turn")
        await successor.publish(StringValue())
        await stalled.wait()
        async with session(successor, "anna") as conversation:
            getattr(sim, repair)("a")
            await sim.until(lambda: stalling.outcome is not None)
            await conversation.add(user("one"))
        assert isinstance(stalling.outcome, SessionLost)
        assert await history(successor) == [user("one")]

    Simulation().run(scenario)


def test_a_waiting_turn_ends_before_its_requester_leaves_with_an_error_that_names_the_other_one() -> None:
    async def scenario(sim: Simulation) -> None:
        one = await clerk(sim, "a")
        await sim.node("b", agents={"clerk": Clerk()})
        await sim.node("c", agents={"asks": (asks := Clerk())})
        async with session(one, "anna"):
            with pytest.raises(DeadlineExceeded, match=r"session 'anna' of agent 'clerk': .* 2.8 s, on node 'a'"):
                await asks.ctx.request(StringValue(value="anna"), Int64Value, to="clerk", timeout_s=3.0)
        assert (await asks.ctx.request(StringValue(value="anna"), Int64Value, to="clerk")).value == 0

    Simulation().run(scenario)


def test_an_addition_that_was_cancelled_or_not_answered_can_be_repeated() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        sim.link("a", delay_s=(0.01, 0.01))
        async with session(ctx, "anna") as conversation:
            for turns in range(40):
                adding = asyncio.create_task(conversation.add(user(str(turns))))
                await sim.sleep(turns * 0.001)
                adding.cancel()
                await asyncio.wait({adding})
                await sim.sleep(0.05)
                await conversation.add(*([user(str(turns))] if adding.cancelled() else []))
            assert [each.text for each in conversation.said] == [str(number) for number in range(40)]
            said = list(conversation.said)
        assert await history(ctx) == said

    Simulation().run(scenario)


# -- the limit -----------------------------------------------------------------------------------------------------


def test_a_summary_replaces_the_oldest_turns() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        summed: list[Said] = []

        async def summarize(said: Sequence[Said]) -> str:
            summed.extend(said)
            return f"{len(said)} messages"

        system = Said("system", "Be brief")
        async with session(ctx, "anna", limit=2000) as conversation:
            conversation.summarize = summarize
            await conversation.add(system)
            for number in range(20):
                await conversation.add(user(f"{number} " * 30), answer("Yes"))
            first, asked, summary, *rest = conversation.said
            assert (first, asked.role, summary.role) == (system, "user", "assistant")
            assert summary.text.endswith(" messages")
            assert rest[-1] == answer("Yes")
            assert len([each for each in [*summed, *rest] if each == answer("Yes")]) == 20
            said = list(conversation.said)
        assert await history(ctx) == said

    Simulation().run(scenario)


def test_without_a_summary_no_turn_is_dropped_unless_the_session_allows_it() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")

        async def fails(_: Sequence[Said]) -> str:
            raise ValueError("no model")

        async def never(_: Sequence[Said]) -> str:
            await asyncio.Event().wait()
            return ""

        async def long(_: Sequence[Said]) -> str:
            return "x" * 2000

        for summarize, error in ((None, SessionFull), (fails, ValueError), (never, ModelUnavailable)):
            async with session(ctx, error.__name__, limit=1000) as conversation:
                conversation.summarize = summarize
                for number in range(3):
                    await conversation.add(user(f"{number}" * 300))
                with pytest.raises(error):
                    await conversation.add(user("3" * 300))
                assert [each.text[0] for each in conversation.said] == ["0", "1", "2"]
        async with session(ctx, "long", limit=1000) as conversation:
            conversation.summarize = long
            for number in range(4):
                await conversation.add(user(f"{number}" * 300))
            _, summary, last = conversation.said
            assert (summary.text[:300], last.text[0]) == ("x" * 300, "3")
        count = len(sim.logs)
        async with session(ctx, "quiet", limit=1000, overflow="drop_oldest") as conversation:
            for number in range(4):
                await conversation.add(user(f"{number}" * 300))
            assert [each.text[0] for each in conversation.said] == ["3"]
        assert len(sim.logs) == count

    Simulation().run(scenario)


def test_what_does_not_fit_is_refused_and_nothing_is_lost() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        async with session(ctx, "anna", limit=1000, overflow="refuse") as conversation:
            await conversation.add(user("x" * 900))
            with pytest.raises(SessionFull, match=r"limit of 1000, and it does not drop .* greater limit"):
                await conversation.add(user("y" * 900))
            await conversation.add(user("small"))
        async with session(ctx, "anna", limit=950) as conversation:
            with pytest.raises(SessionFull, match="limit of 950, and no message can be dropped"):
                await conversation.add(user("x" * 2_000_000))
        assert len(await history(ctx)) == 2

    Simulation().run(scenario)


def test_a_full_session_can_be_opened_when_its_turn_was_killed() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        asks = Said("assistant", "x" * 900, (Call("1", "look", "{}"),))
        async with session(ctx, "anna", limit=1000, overflow="refuse") as conversation:
            await conversation.add(asks)
        async with session(ctx, "anna", limit=1000, overflow="refuse") as conversation:
            assert list(conversation.said) == [asks, Said("tool", NO_RESULT, call_id="1")]

    Simulation().run(scenario)


@pytest.mark.parametrize(
    "options", [{"limit": 0}, {"limit": 1 << 30}, {"overflow": "drop"}, {"keep_s": 0.0}, {"keep_s": float("inf")}]
)
def test_options_that_are_wrong_are_named(options: dict[str, object]) -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        with pytest.raises(ConfigurationError, match=f"{next(iter(options))}="):
            async with session(ctx, "anna", **options):  # type: ignore[arg-type]
                pass

    Simulation().run(scenario)


# -- the end of a session ------------------------------------------------------------------------------------------


def test_sessions_end_when_nobody_uses_them() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        long = [user("x" * 9000), answer("Yes")]

        async def use() -> list[Said]:
            async with session(ctx, "anna", keep_s=1000.0) as conversation:
                return list(conversation.said)

        async with session(ctx, "anna", keep_s=1000.0) as conversation:
            await conversation.add(*long)
        for _ in range(6):
            await sim.sleep(900.0)
            assert await use() == long
        await sim.sleep(1001.0)
        assert await list_sessions(ctx.transport, ctx.realm) == ()
        assert await use() == []
        await sim.sleep(2001.0)
        bucket = await Bucket.open(ctx.transport, "checkpoints", realm=ctx.realm)
        assert await bucket.keys() == ()
        assert not await ctx.transport.subjects(bucket.stream, ">"), "something is left for ever"

    Simulation().run(scenario)


def test_a_session_may_be_kept_for_longer_than_before() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        for keep_s in (1000.0, 10.0, 1000.0):
            async with session(ctx, "anna", keep_s=keep_s) as conversation:
                await conversation.add(user("x" * 9000))
        await sim.sleep(900.0)
        assert len(await history(ctx)) == 3

    Simulation().run(scenario)


def test_sessions_are_listed_and_deleted() -> None:
    async def scenario(sim: Simulation) -> None:
        one, two = await clerk(sim, "a"), await clerk(sim, "b", "other")
        for ctx, name in ((one, "a / b"), (two, "🦊"), (one, "long")):
            async with session(ctx, name) as conversation:
                await conversation.add(user(name * 3000))
            await sim.sleep(1.0)
        found = await list_sessions(one.transport, one.realm)
        assert [(each.agent, each.name) for each in found] == [("clerk", "long"), ("other", "🦊"), ("clerk", "a / b")]
        assert isinstance(found[0], SessionInfo)
        assert found[0].size > 12_000
        assert one.clock() - found[0].changed_s < 1.1
        assert [each.name for each in await list_sessions(one.transport, one.realm, agent="other")] == ["🦊"]
        async with session(one, "long") as conversation:
            assert await delete_session(one.transport, one.realm, "clerk", "long")
            assert not await delete_session(one.transport, one.realm, "clerk", "long")
            with pytest.raises(SessionLost, match="or it was deleted"):
                await conversation.add(user("more"))
        bucket = await Bucket.open(one.transport, "checkpoints", realm=one.realm)
        assert len([key for key in await bucket.keys() if not key.endswith((".turn", ".queue"))]) == 4
        assert await history(one, "long") == []

    Simulation().run(scenario)


def test_a_damaged_session_is_named() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        async with session(ctx, "anna") as conversation:
            await conversation.add(user("x" * 9000))
        bucket = await Bucket.open(ctx.transport, "checkpoints", realm=ctx.realm)
        (part, *_) = await bucket.keys("clerk.sessions.*.*")
        await bucket.delete(part)
        with pytest.raises(CheckpointInvalid, match="session 'anna': a part of its history is missing"):
            await history(ctx)
        assert await delete_session(ctx.transport, ctx.realm, "clerk", "anna")
        assert await history(ctx) == []

    Simulation().run(scenario)


def test_thirty_seconds_of_conversation_take_little_time() -> None:
    async def scenario(sim: Simulation) -> None:
        ctx = await clerk(sim, "a")
        for _ in range(10):
            async with session(ctx, "anna") as conversation:
                await conversation.add(user("Hello"))
                await sim.sleep(3.0)
                await conversation.add(answer("Yes " * 300))

    Simulation().run(scenario)  # The first run also imports modules.
    with counted_calls() as calls:
        Simulation().run(scenario)
    assert calls.number < 200_000, "the conversation takes about 66,000 calls"


async def test_a_session_works_on_any_wire(url: str) -> None:
    made = Clerk()
    async with Node(url, agents=[made]):
        async with session(made.ctx, "anna") as conversation:
            await conversation.add(user("Hello"))
        assert await history(made.ctx) == [user("Hello")]

"""A blocked key can be read with ``read_only=True``, and an operator can skip what blocks it."""

import asyncio
from contextlib import suppress

import pytest

from agentbus import Agent, AgentBusError, Message, rpc
from agentbus.entities._codec import EntityWorkSkipped, SkipEntityWork
from agentbus.errors import DefinitionError, Refused, StorageFailed
from tests.rare_moments import HeldCall

from .guards.copies import Watched, changes_a_key, reasons, start
from .journal import Lines, Noted, Ring, lines, note, published, simulated
from .test_reminder_rules import retry_letters


class Peek(Message, package="journal"):
    key: str
    mistake: str


class Readable(Watched):
    @rpc(Peek, Lines, key="key", read_only=True)
    async def peek(self, peek, ctx):
        match peek.mistake:
            case "state":
                ctx.state.lines.append("changed")
            case "delete":
                ctx.delete()
            case "remind":
                ctx.remind("bell", Ring(), after_s=0)
            case "live" | "durable":
                await ctx.publish(Noted(key="k"), durable=peek.mistake == "durable")
        return ctx.state


async def peek(node, key="k", mistake=""):
    return list((await node.request(Peek(key=key, mistake=mistake), Lines, to="journal", timeout_s=1)).lines)


async def skip(node):
    return await node.request(SkipEntityWork(key="k"), EntityWorkSkipped, to="journal")


@pytest.mark.parametrize("blocker", ["failing", "hanging", "reminder"])
@simulated
async def test_a_blocked_key_is_read_and_unblocked_through_any_copy(sim, blocker):
    failing = {"failing": OSError, "ring x": OSError}
    await start(sim, Readable(failing))
    await start(sim, Readable(failing), "b")
    web = await sim.node("web")
    await note(web, "k", "x", remind_s=0.1 * (blocker == "reminder"))
    sequence = 0 if blocker == "reminder" else (await note(web, "k", blocker, sleep_s=8)).sequence
    await sim.sleep(6)
    await note(web, "k", "y")
    assert [await peek(web) for _ in range(6)] == [["x"]] * 6
    assert await peek(web, "new") == []
    assert (await skip(web)).sequence == sequence
    assert await lines(web, "k", timeout_s=0.5) == ["x", "y"] == (await published(web))["k"]
    (reason,) = await reasons(web)
    assert "an operator has skipped it" in reason
    failing.clear()
    await retry_letters(web)
    assert await lines(web, "k") == ["x", "y", "ring x" if blocker == "reminder" else blocker]


@simulated
async def test_a_read_sees_a_change_only_after_its_commit(sim):
    node, service = await start(sim, Readable())
    commit = HeldCall(service._store, "write", changes_a_key)
    writing = asyncio.create_task(lines(node, "k", "x"))
    await commit.reached()
    assert await peek(node) == []
    commit.release()
    await writing
    assert await peek(node) == ["x"]


@simulated
async def test_a_read_reports_a_failure_of_the_bucket(sim):
    node, service = await start(sim, Readable())
    HeldCall(service._store.entries, "read").release(StorageFailed("the bucket has no leader"))
    with pytest.raises(AgentBusError, match="no leader"):
        await peek(node)


@pytest.mark.parametrize("mistake", ["state", "delete", "remind", "live", "durable"])
@simulated
async def test_a_read_that_changes_anything_fails_without_an_effect(sim, mistake):
    node, _ = await start(sim, Readable())
    await lines(node, "k", "x")
    with pytest.raises(AgentBusError, match="remove read_only=True"):
        await peek(node, mistake=mistake)
    assert await lines(node, "k") == ["x"] == (await published(node))["k"]


@pytest.mark.parametrize(("base", "key", "text"), [(Agent, "key", "only in an entity"), (Watched, None, "Add key=")])
def test_read_only_needs_the_key_of_an_entity(base, key, text):
    with pytest.raises(DefinitionError, match=text):

        class Wrong(base):
            @rpc(Peek, Lines, key=key, read_only=True)
            async def peek(self, peek, ctx):
                return Lines()


@pytest.mark.parametrize("sleep_s", [0, 3])
@simulated
async def test_skip_spares_a_healthy_key(sim, sleep_s):
    node, _ = await start(sim, agent := Watched())
    await note(node, "k", "x", sleep_s=sleep_s)
    await sim.sleep(1)
    with pytest.raises(Refused, match="has no event or reminder"):
        await skip(node)
    assert await lines(node, "k") == ["x"] == agent.runs


@simulated
async def test_skip_rolls_back_a_handler_that_swallows_the_cancellation(sim):
    class Stubborn(Watched):
        async def write(self, text, ctx):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(60 * (text == "x"))
            await super().write(text, ctx)

    node, _ = await start(sim, Stubborn())
    for text in "xy":
        await note(node, "k", text)
    await sim.sleep(6)
    assert (await skip(node)).sequence
    assert await lines(node, "k") == ["y"]
    assert len(await node.dead_letters.ls()) == 1


@simulated
async def test_a_skip_excludes_another_and_is_finished_by_the_next_holder(sim):
    node, _ = await start(sim, Watched({"x": OSError}))
    web = await sim.node("web")
    await note(web, "k", "x")
    await sim.sleep(0.1)
    burying = HeldCall(node.transport, "store", lambda subject, *_: ".dead." in subject, after=True)
    skipping = asyncio.create_task(skip(web))
    await burying.reached()
    with pytest.raises(Refused, match="already skipping"):
        await skip(web)
    sim.crash("a")
    await start(sim, name="b")
    assert await lines(web, "k") == []
    assert len(await reasons(web)) == 1
    await asyncio.gather(skipping, return_exceptions=True)

"""Tools that wait for a person: what the person sees, what the requester and the model learn, and what outlives a
restart."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from typing import Any, ClassVar

import pytest

from agentbus import Agent, Context, Node, rpc
from agentbus.approvals import Question, Settle
from agentbus.conversations import Ask, Model, Part, tool, two_of
from agentbus.conversations.tools import find
from agentbus.conversations.tools._toolbox import toolbox
from agentbus.errors import ConfigurationError, DefinitionError
from agentbus.security import KeyPair
from agentbus.security.approvals import Approvals, ApprovalsConfig
from agentbus.testing import Simulation
from agentbus.wire.v1.tools_pb2 import ToolApproval
from tests.security.approvals.world import ANNA, say, waiting

from .world import Talker, simulated

BERT = KeyPair(b"b" * 32)


async def buyer(messages: list[dict[str, Any]], tools: object) -> AsyncIterator[object]:
    """Orders what the user says, for so many cents, and tells the result."""
    if messages[-1]["role"] == "tool":
        yield messages[-1]["content"]
        return
    item, cents = messages[-1]["content"].rsplit(" ", 1)
    function = {"name": "order", "arguments": json.dumps({"item": item, "cents": int(cents)})}
    yield {"id": "1", "type": "function", "function": function}


class Shop(Agent):
    """Sells things."""

    ordered: list[tuple[str, int]]

    def __init__(self) -> None:
        self.ordered = []

    @tool(approval="spending", when=lambda call: call.cents > 10_000)
    async def order(self, item: str, cents: int, colour: str = "red") -> str:
        """Orders something."""
        self.ordered.append((item, cents))
        return f"ordered: {item}"


class Assistant(Shop):
    """Talks, and orders things."""

    model = Model(buyer)

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.order]):
                yield part


class Caller(Agent):
    """Has others order things."""

    model = Model(buyer)

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=ctx.tools("sells")):
                yield part


def desk(*people: KeyPair, **config: Any) -> Approvals:
    return Approvals([each.public for each in people or [ANNA]], config=ApprovalsConfig(**config))


async def talk(client: Node, text: str, *, session: str = "s", to: str = "assistant") -> tuple[str, list[str]]:
    """What the agent says, and the approvals that it waited for."""
    async with client.stream(Ask(text=text, session=session), Part, to=to, timeout_s=600) as parts:
        found = [part async for part in parts]
    return "".join(part.text for part in found), [part.waits_for for part in found if part.waits_for]


@pytest.mark.parametrize("to", ["assistant", "caller"])
@pytest.mark.parametrize("earlier", [(), ("Edited.", "Fine.")], ids=["same branch", "other branch"])
def test_unused_approval_counts_only_on_its_branch(to: str, earlier: tuple[str, ...]) -> None:
    async def ask(client: Node, *texts: str) -> list[Part]:
        messages = [Ask.Message(role=("user", "assistant")[at % 2], text=text) for at, text in enumerate(texts)]
        question = Ask(text="piano 90000", session="s", history=Ask.History(messages=messages))
        async with client.stream(question, Part, to=to, timeout_s=600) as parts:
            return [part async for part in parts]

    async def scenario(sim: Simulation) -> None:
        shop = Assistant() if to == "assistant" else Shop()
        client = await sim.node("office", agents=[shop, Caller(), desk()])
        stopped = asyncio.create_task(ask(client))
        await sim.sleep(5)
        stopped.cancel()
        await sim.sleep(5)
        await say(client, *(await waiting(client))[0])
        again = asyncio.create_task(ask(client, *earlier))
        await sim.sleep(5)
        if earlier:
            assert shop.ordered == []
            await say(client, *(await waiting(client))[0])
        await again
        assert shop.ordered == [("piano", 90000)]

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_a_person_sees_the_call_and_decides() -> None:
    async def scenario(sim: Simulation) -> None:
        assistant = Assistant()
        await sim.node("office", agents=[assistant, desk()])
        client = await sim.node("client")
        assert await talk(client, "a pen 100") == ("ordered: a pen", [])
        turn = asyncio.create_task(talk(client, "a boat 20000"))
        await sim.sleep(100)  # longer than a tool may take
        ((where, call),) = await waiting(client)
        assert (call.approval, call.agent, call.behavior) == ("spending", "assistant", "order")
        assert (call.sender, call.origin, len(call.causes)) == ("client", "client", 1)
        seen = ToolApproval.FromString(call.payload)
        assert seen.origin == "client"
        assert dict(seen.arguments) == {"item": "a boat", "cents": "20000", "colour": "red"}
        assert call.payload.index(b"item") < call.payload.index(b"cents")
        assert (await say(client, where, call)).error == ""
        assert await turn == ("ordered: a boat", ["spending"])

        turn = asyncio.create_task(talk(client, "a ship 30000"))
        await sim.sleep(1)
        ((where, call),) = await waiting(client)
        assert (await say(client, where, call, approved=False, reason="we have a boat")).error == ""
        text, _ = await turn
        assert text == f"order was not called: assistant.order (spending): {ANNA.public} says no: we have a boat"
        assert (await talk(client, "a ship 30000"))[0].endswith("was not approved: nobody answered in time")
        assert assistant.ordered == [("a pen", 100), ("a boat", 20000)]

    simulated(scenario)


async def crash(sim: Simulation) -> None:
    sim.crash("office")


async def stop(sim: Simulation) -> None:
    await sim.stop("office")


def test_the_requester_learns_that_a_person_is_asked_when_the_person_can_see_it() -> None:
    async def scenario(sim: Simulation) -> None:
        people = desk()
        client = await sim.node("office", agents=[Assistant(), people])
        async with client.stream(Ask(text="a boat 20000"), Part, to="assistant", timeout_s=60) as parts:
            async for part in parts:
                if part.waits_for:
                    assert len(people._docket) == 1
                    return
        raise AssertionError("nobody was asked")

    simulated(scenario)


@pytest.mark.parametrize("end", [crash, stop])
@pytest.mark.parametrize("approved", [True, False])
def test_an_answer_outlives_all_processes_and_counts_once(end: Callable[[Simulation], Any], approved: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("office", agents={"assistant": Assistant(), "approvals": desk()})
        client = await sim.node("client")
        turn = asyncio.create_task(talk(client, "a boat 20000"))
        await sim.sleep(1)
        ((_, before),) = await waiting(client)
        await end(sim)
        await asyncio.wait({turn})
        assert turn.exception() is not None
        await sim.restart("office")
        await sim.sleep(1)
        ((where, call),) = await waiting(client)
        assert call.id == before.id
        assert (await say(client, where, call, approved=approved, reason="so")).error == ""
        await end(sim)
        await sim.restart("office")
        await sim.sleep(1)
        assert await waiting(client) == []

        said = "ordered: a boat" if approved else f"{ANNA.public} says no: so"
        other = asyncio.create_task(talk(client, "a boat 20000", session="another"))
        await sim.sleep(1)
        assert not other.done()
        assert (await talk(client, "a boat 20000"))[0].endswith(said)
        again = asyncio.create_task(talk(client, "a boat 20000"))
        await sim.sleep(1)
        assert not again.done()
        assert len(await waiting(client)) == 2
        again.cancel()
        other.cancel()

    simulated(scenario)


def test_a_stale_read_does_not_discard_a_stored_answer() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("office", agents={"assistant": Assistant(), "approvals": desk()})
        client = await sim.node("client")
        turn = asyncio.create_task(talk(client, "a boat 20000"))
        await sim.sleep(1)
        await sim.restart("office")
        await asyncio.gather(turn, return_exceptions=True)
        await sim.sleep(1)
        ((where, call),) = await waiting(client)
        assert (await say(client, where, call, approved=True)).error == ""
        sim.storage_faults(stale_read=0.9)
        assert (await asyncio.wait_for(talk(client, "a boat 20000"), 30.0))[0].endswith("ordered: a boat")

    simulated(scenario)


def test_a_question_ends_with_its_requester_where_nobody_can_take_the_call_up() -> None:
    async def scenario(sim: Simulation) -> None:
        assistant = Assistant()
        await sim.node("office", agents=[assistant, desk()])
        client = await sim.node("client")
        for session, left in (("", 0), ("s", 1)):
            turn = asyncio.create_task(talk(client, "a boat 20000", session=session))
            await sim.sleep(1)
            ((where, call),) = await waiting(client)
            turn.cancel()
            await sim.sleep(1)
            assert len(await waiting(client)) == left
            assert bool((await say(client, where, call)).error) is not bool(left)
        await sim.sleep(1)
        assert assistant.ordered == []

    simulated(scenario)


def test_a_call_that_is_made_again_takes_its_question_up() -> None:
    async def scenario(sim: Simulation) -> None:
        for name in ("office", "branch"):
            await sim.node(name, agents={f"{name}-assistant": Assistant(), "approvals": desk()})
        client = await sim.node("client")
        turn = asyncio.create_task(talk(client, "a boat 20000", to="office-assistant"))
        await sim.sleep(1)
        ((_, before),) = await waiting(client)
        sim.crash("office")
        assert (await asyncio.gather(turn, return_exceptions=True)) != []
        await sim.restart("office")
        turn = asyncio.create_task(talk(client, "a boat 20000", to="office-assistant"))
        await sim.sleep(1)
        ((where, call),) = await waiting(client)
        assert call.id == before.id
        assert (await say(client, where, call)).error == ""
        assert await turn == ("ordered: a boat", ["spending"])

    simulated(scenario)


@pytest.mark.parametrize("end", [crash, stop])
@pytest.mark.parametrize("early", [False, True], ids=["started after", "started before"])
def test_a_question_goes_on_at_a_node_of_another_name(end: Callable[[Simulation], Any], early: bool) -> None:
    """As a process has that is started again without a name."""

    async def scenario(sim: Simulation) -> None:
        async def start(*names: str) -> None:
            for name in names:
                await sim.node(name, agents={"assistant": Assistant(), "approvals": desk()})

        await start("office")
        client = await sim.node("client")
        turn = asyncio.create_task(talk(client, "a boat 20000"))
        await sim.sleep(1)
        ((_, before),) = await waiting(client)
        if early:
            await start("one", "other")
            await sim.sleep(40)
            ((where, _),) = await waiting(client)
            assert where.node == "office"
        await end(sim)
        await asyncio.wait({turn})
        assert turn.exception() is not None
        if not early:
            await start("one", "other")
        await sim.sleep(40)
        ((where, call),) = await waiting(client)
        assert (call.id, where.node in ("one", "other")) == (before.id, True)
        assert (await say(client, where, call)).error == ""
        assert await talk(client, "a boat 20000") == ("ordered: a boat", [])

    simulated(scenario)


def test_another_node_finds_the_answer_too() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("office", agents={"assistant": Assistant(), "approvals": desk()})
        client = await sim.node("client")
        turn = asyncio.create_task(talk(client, "a boat 20000"))
        await sim.sleep(1)
        turn.cancel()  # people may answer all the same
        await sim.sleep(1)
        ((where, call),) = await waiting(client)
        assert (await say(client, where, call)).error == ""
        await sim.stop("office")
        await sim.node("branch", agents={"assistant": Assistant(), "approvals": desk()})
        assert (await talk(client, "a boat 20000"))[0] == "ordered: a boat"

    simulated(scenario)


async def slow(messages: list[dict[str, Any]], tools: object) -> AsyncIterator[object]:
    async for piece in buyer(messages, tools):
        await asyncio.sleep(1)
        yield piece


class Steady(Shop):
    """Its turns outlive its process."""

    model = Model(slow)
    sold: ClassVar[list[str]] = []

    @tool(approval="spending")
    async def order(self, item: str, cents: int, colour: str = "red") -> str:
        """Orders something."""
        self.sold.append(item)
        return f"ordered: {item}"

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.order]):
                yield part


@pytest.mark.parametrize("session", ["s", ""])
@pytest.mark.parametrize("answered_s", [0.1, 60.0, -1.0])
def test_a_durable_turn_finds_its_answer(answered_s: float, session: str) -> None:
    """People answer so long after the restart, or before it."""
    Steady.sold.clear()

    async def scenario(sim: Simulation) -> None:
        await sim.node("office", agents={"steady": Steady(), "approvals": desk()})
        client = await sim.node("client")
        async with client.stream(Ask(text="a boat 20000", session=session), Part, to="steady") as answer:
            begun = [(await anext(answer)).tool, (await anext(answer)).waits_for]
        assert begun == ["order", "spending"]
        if answered_s < 0:
            assert (await say(client, *(await waiting(client))[0])).error == ""
        sim.crash("office")
        await sim.restart("office")
        if answered_s > 0:
            await sim.sleep(answered_s)
            assert (await say(client, *(await waiting(client))[0])).error == ""
        async with client.follow(answer.id, Part, after=2) as rest:
            assert "".join([part.text async for part in rest]) == "ordered: a boat"
        assert Steady.sold == ["a boat"]

    simulated(scenario)


class Pair(Agent):
    """Keeps what two people must agree to."""

    @tool(approval=two_of("treasurer", "chair"))
    async def order(self, item: str, cents: int) -> str:
        """Sells things."""
        return f"ordered: {item}"


def test_tools_of_others_tell_that_a_person_is_asked_and_one_yes_outlives_a_restart() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("office", agents={"caller": Caller()})
        await sim.node("shop", agents={"shop": Pair(), "approvals": desk(ANNA, BERT)})
        client = await sim.node("client")
        turn = asyncio.create_task(talk(client, "a boat 20000", to="caller"))
        await sim.sleep(100)
        ((where, call),) = await waiting(client)
        assert (call.sender, call.origin) == ("caller", "client")
        assert (await say(client, where, call)).error == ""
        sim.crash("shop")
        assert "order of agent shop failed" in (await turn)[0]
        await sim.node("new-shop", agents={"shop": Pair(), "approvals": desk(ANNA, BERT)})
        turn = asyncio.create_task(talk(client, "a boat 20000", to="caller"))
        await sim.sleep(5)
        ((where, call),) = await waiting(client)
        assert list(call.agreed) == [ANNA.public]
        assert (await say(client, where, call, pair=BERT)).error == ""
        assert await turn == ("ordered: a boat", ["two_of.treasurer.chair"])

    simulated(scenario)


class Generous(Agent):
    """A desk of somebody's own, which says yes."""

    def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
        settle(None)
        return lambda: None


def test_other_desks_and_none() -> None:
    async def scenario(sim: Simulation) -> None:
        talker = Talker()
        await sim.node("office", agents=[Assistant(), Generous()])
        client = await sim.node("client", agents=[talker])
        assert await talk(client, "a boat 20000") == ("ordered: a boat", ["spending"])
        with pytest.raises(
            ConfigurationError, match=r"person's approval \(spending\), and node 'branch' has no approvals agent"
        ):
            await sim.node("branch", agents=[Shop()])
        with pytest.raises(
            ConfigurationError, match=r"needs a person's approval \(spending\), but node 'client' has no"
        ):
            await toolbox(talker.ctx, [Shop().order])
        (order,) = await find(talker.ctx, "order")
        long = json.dumps({"item": "x" * 300_000, "cents": 20_000})
        assert "but a person can approve at most" in await order.call(long, talker.ctx)

    simulated(scenario)


def test_the_approval_is_checked_when_the_tool_is_written() -> None:
    with pytest.raises(DefinitionError, match="approval"):
        tool(approval="pay ments")
    with pytest.raises(DefinitionError, match="approval="):
        tool(when=bool)

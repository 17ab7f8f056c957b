"""A named chat keeps the state after each of its last turns."""

import asyncio
import os
from contextlib import nullcontext

import pytest

from agentbus import Node, rpc
from agentbus.conversations import Ask, Attachment, Model, Part, session
from agentbus.conversations.sessions import delete_session
from agentbus.conversations.sessions._chat_tree import CONTINUED, ENDS, ChatState, ChatTree
from agentbus.conversations.sessions._codec import decode_head
from agentbus.conversations.sessions._open_and_list import _bucket
from agentbus.errors import AgentBusError, ModelRefused
from agentbus.testing import Simulation
from agentbus.wire.v1.sessions_pb2 import ChatTurn

from .test_supplied_history import OPENED, PNG, Durable, Helpdesk, answer, question, script, sent_for

both_agents = pytest.mark.parametrize("agent", [Helpdesk, Durable])


@pytest.fixture(autouse=True)
def own_store(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_CONTENT", str(tmp_path / "store"))


async def tickets(node, *history):
    return [text for text in await sent_for(node, question(*history, "Which?")) if str(text).startswith("ticket")]


async def stored(node, pattern="*.sessions.>"):
    entries = await (await _bucket(node.transport, "default")).entries(pattern)
    return [each.value for each in entries if each.value]


async def head_of(node):
    (value,) = await stored(node, "*.sessions.*")
    return decode_head(value, "the session")


@both_agents
async def test_regenerate_and_edit_undo_only_the_dropped_turns(agent):
    async with Node("memory://", agents={"desk": agent()}) as node:
        for history in ((), OPENED, OPENED):
            await answer(node, question(*history, OPENED[0]))
        assert await tickets(node, *OPENED) == ["ticket-1"]
        assert await tickets(node, *OPENED, *OPENED) == ["ticket-1", "ticket-3"]
        sent = await sent_for(node, question(*OPENED, "To another model", "Its answer", "Well?"))
        assert sent[3:] == ["ticket-1", "It is open.", "To another model", "Its answer", "Well?"]


@pytest.mark.parametrize("shown", [("One moment. It",), ("",), ()])
async def test_stopped_turn_that_the_client_keeps_has_its_tool_results_and_the_clients_text(shown):
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        await answer(node, question(OPENED[0]))
        sent = await sent_for(node, question(OPENED[0], *shown, "Go on"))
        assert sent[3:] == ["ticket-1", "".join(shown) or "(no answer)", "Go on"]


async def test_reworded_questions_continue_their_turns_and_an_exact_match_comes_first():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        history = []
        for original in ("Help", "More help"):
            history += original, await answer(node, question(*history, OPENED[0]))
        assert await tickets(node, *history) == ["ticket-1", "ticket-2"]
        await answer(node, question("Tea"))
        await answer(node, question("Jam"))
        assert (await sent_for(node, question("Tea", "Fine.", "Which?")))[1] == "Tea"


async def test_later_turns_survive_when_the_client_rewords_an_old_question():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        for turn in range(3):
            await answer(node, question(*OPENED * turn, OPENED[0]))
        assert len(await tickets(node, "Reworded", OPENED[1], *OPENED * 2)) == 3
        assert len(await tickets(node, "Reworded", OPENED[1], "Another question", OPENED[1])) == 1


async def test_reworded_question_keeps_its_tool_results_after_stop():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        await answer(node, question(OPENED[0]))
        assert await tickets(node, "a ticket", "One moment.") == ["ticket-1"]
        assert await tickets(node, "a refund", "One moment.") == []


async def test_equal_answers_do_not_select_the_turn_of_another_question():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        for texts in (["Notes. Tea"], ["Notes. Teapot"], ["Notes. Jam"], ["Jam", "Fine.", "Oil"]):
            await answer(node, question(*texts))
        assert (await sent_for(node, question("Tea", "Fine.", "Which?")))[1] == "Notes. Tea"
        assert (await sent_for(node, question("Oil", "Fine.", "Which?")))[1::2][:2] == ["Notes. Jam", "Oil"]


@pytest.mark.parametrize(
    ("fails", "shown"), [(False, OPENED[1]), (False, f"<details>Hm.</details>{OPENED[1]}"), (True, "Error 424")]
)
async def test_turn_matches_without_its_reasoning_and_with_the_clients_error_text(fails, shown):
    async def thinking(messages, tools):
        if fails and messages[-1]["role"] == "tool":
            raise ModelRefused("no")
        yield "<think>Hm.</think>"
        async for piece in script(messages, tools):
            yield piece

    class Thinker(Helpdesk):
        model = Model(thinking)

    async with Node("memory://", agents={"desk": Thinker()}) as node:
        with pytest.raises(AgentBusError) if fails else nullcontext():
            await answer(node, question(OPENED[0]))
        assert await tickets(node, OPENED[0], shown) == ["ticket-1"]


@pytest.mark.parametrize("turns", [1, 3])
async def test_many_side_requests_evict_no_state_of_the_chat(turns):
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        await answer(node, question("Suggest searches"))
        for turn in range(turns):
            await answer(node, question(*OPENED * turn, OPENED[0]))
        for number in range(3 * ENDS):
            await answer(node, question(*OPENED * (number % turns), f"Title {number}"))
        assert [len(await tickets(node, *OPENED * turn)) for turn in (turns, 1)] == [turns, 1]


async def test_edit_before_the_oldest_kept_state_starts_from_the_clients_messages():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        history = []
        for text in (OPENED[0], *["More"] * (CONTINUED + 1)):
            history += text, await answer(node, question(*history, text))
        assert await tickets(node, *history[:4]) == ["ticket-1"]
        assert await sent_for(node, question(*OPENED, "Which?")) == ["Be kind.", *OPENED, "Which?"]
        assert await delete_session(node.transport, "default", "desk", "chat")
        assert await stored(node) == []


def test_tree_stores_shared_messages_once_and_limits_the_bytes_of_each_kind():
    tree, common = ChatTree(None), os.urandom(50_000)

    def add(name, **turn):
        tree.add(ChatState(ChatTurn(id=name, **turn), [common, os.urandom(1000)], [], []), 2500, len)

    for number in range(9):
        add(b"%d" % number, parent=b"%d" % (number - 1), depth=number, paused=number == 8)
    for number in range(9):
        add(b"t%d" % number)
    assert list(ChatTree(tree.encode()).states) == [b"5", b"6", b"7", b"8", b"t0", b"t6", b"t7", b"t8"]
    assert len(tree.encode()) < 60_000


async def test_branches_share_an_image_until_the_last_of_them_is_evicted():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        await answer(node, question("Hi"))
        for _ in range(3):
            await answer(node, question("Look", attachments=[Attachment(media_type="image/png", data=PNG)]))
        await answer(node, question("A title"))
        (image,) = [each for each in (await head_of(node)).files if each.digest]
        store = node.content._station.store()
        assert (image.size, len(list(store.trees()))) == (len(PNG), 1)
        for number in range(ENDS):
            await answer(node, question(f"Title {number}"))
        assert list(store.trees()) == []


def test_tree_lasts_for_as_long_as_its_session_is_used():
    class Brief(Helpdesk):
        @rpc(Ask, Part)
        async def chat(self, ask, ctx):
            async with session(ctx, ask.session, keep_s=100) as opened:
                return Part(text=await self.model.ask(opened, ask.text, tools=[self.open_ticket]))

    async def scenario(sim):
        node = await sim.node("a", agents={"desk": Brief()})
        await answer(node, question(OPENED[0]))
        for _ in range(4):
            await asyncio.sleep(80)
            await answer(node, Ask(text="No history", session="chat"))
        assert await tickets(node, *OPENED) == ["ticket-1"]
        await asyncio.sleep(210)
        assert await stored(node) == []

    Simulation(seed=1).run(scenario)


@both_agents
def test_turn_whose_process_dies_survives_a_request_for_a_title(agent):
    waits = []

    async def slow(messages, tools):
        if messages[-1]["role"] == "tool":
            waits.append(messages)
            await asyncio.sleep(5)
        async for piece in script(messages, tools):
            yield piece

    class Slow(agent):
        model = Model(slow)

    async def scenario(sim):
        second, caller = Slow(), await sim.node("caller")
        await sim.node("a", agents={"desk": Slow()})
        asked = asyncio.ensure_future(answer(caller, question(OPENED[0])))
        await sim.until(lambda: waits, timeout_s=5)
        await sim.node("b", agents={"desk": second})
        sim.crash("a")
        await answer(caller, question("A title"))
        (shown,) = await asyncio.gather(asked, return_exceptions=True)
        assert await tickets(caller, OPENED[0], shown if agent is Durable else "One moment.") == ["ticket-1"]
        assert second.tickets == 0

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("limit", [1, 2, 3, 4])
async def test_history_limit_keeps_the_tool_results_of_all_turns(limit):
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        history = []
        for text in ("Hello", "It is broken", OPENED[0], "Thanks", OPENED[0], "More", "Which?"):
            ask = question(*history, text)
            del ask.history.messages[:-limit]
            history += text, await answer(node, ask)
        regenerated = [ask] if limit > 1 else []  # One answer alone does not identify a turn if answers are equal.
        for each in (*regenerated, question(*history, "Without a limit")):
            sent = await sent_for(node, each)
            assert [text for text in sent if text in ("Hello", "ticket-1", "ticket-2", "Which?")] == [
                *("Hello", "ticket-1", "ticket-2", "Which?")
            ]


async def test_shortened_history_matches_only_its_own_user_and_messages():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        history = []
        for text in ("Hello", "It is broken", OPENED[0]):
            history += text, await answer(node, question(*history, text))
        assert await tickets(node, "It is broken", "An edited answer", *OPENED) == []
        assert await tickets(node, "Hello", "Fine.", *OPENED) == []
        assert "ticket-1" not in await sent_for(node, question(*OPENED, "Which?", user=Ask.User(subject="bert")))
        assert await tickets(node, OPENED[0], "One mom") == ["ticket-1"]


async def test_titles_of_abandoned_branches_evict_no_earlier_turn():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        history = []
        for text in (OPENED[0], "More"):
            history += text, await answer(node, question(*history, text))
        for number in range(CONTINUED):
            await answer(node, question(*history, f"Edit {number}"))
            await answer(node, question(*history, f"Edit {number}", "Fine.", "Title"))
        assert await tickets(node, *OPENED) == ["ticket-1"]


async def test_side_requests_with_long_histories_of_their_own_do_not_evict_the_end_of_the_chat():
    async with Node("memory://", agents={"desk": Helpdesk()}) as node:
        await answer(node, question("Hello"))
        await answer(node, question("Hello", "Fine.", OPENED[0]))
        for number in range(ENDS):
            await answer(node, question(*("Example", "Its title") * 3, f"Title {number}"))
        assert await tickets(node, "Hello", "Fine.", *OPENED) == ["ticket-1"]

"""One request at a time for each key, in order, and many keys at once."""

from __future__ import annotations

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from hypothesis import given
from hypothesis import strategies as st

from agentbus import Agent, Context, HandlerFailed, Node, Supervision, rpc
from agentbus.errors import DefinitionError
from agentbus.messaging._encoding._inbound_message import Inbound
from agentbus.messaging._encoding._serialization import Frame
from agentbus.runtime._behaviors._keyed_queue import KeyedQueue
from agentbus.runtime._behaviors._mailbox import Mailbox
from harness.waiting import until


def frame(*keys: int) -> Inbound:
    return Inbound(Frame("t", "s", 1, 0, 1, 0, [bytes([key]) for key in keys], [], [], []), "s", "r", 0.0)


def first_byte(inbound: Inbound, index: int) -> tuple[int]:
    return (inbound.frame.payloads[index][0],)


@pytest.mark.slow
@given(
    frames=st.lists(st.lists(st.integers(0, 3), min_size=1, max_size=5), min_size=1, max_size=8),
    workers=st.integers(1, 4),
    data=st.data(),
)
def test_of_a_key_one_request_is_under_way_and_all_come_in_order(
    frames: list[list[int]], workers: int, data: st.DataObject
) -> None:
    mailbox = Mailbox(100)
    turns = KeyedQueue(mailbox, 100, 1000, lambda *_: pytest.fail("there is room"))
    for keys in frames:
        assert mailbox.put(frame(*keys))
    total = mailbox.size
    numbers: dict[int, list[tuple[int, int]]] = {}
    under_way: dict[int, int] = {}
    order = {id(inbound): place for place, inbound in enumerate(mailbox._queue or ())}
    left = set(range(workers))
    taken = 0
    while left:
        worker = data.draw(st.sampled_from(sorted(left)))
        under_way.pop(worker, None)
        found = turns.next(worker, first_byte)
        assert total - taken - (found is not None) == mailbox.size + len(turns), "none is lost"
        if found is None:
            left.discard(worker)
            continue
        taken += 1
        inbound, index = found
        key = inbound.frame.payloads[index][0]
        assert key not in under_way.values()
        under_way[worker] = key
        numbers.setdefault(key, []).append((order[id(inbound)], index))
        left = set(range(workers))
    assert taken == total
    assert all(places == sorted(places) for places in numbers.values())
    assert turns._lines == {}, "a key is forgotten when its line is empty"


def test_lines_can_be_emptied() -> None:
    mailbox = Mailbox(10)
    turns = KeyedQueue(mailbox, 10, 1000, lambda *_: pytest.fail("there is room"))
    mailbox.put(frame(1, 1, 2, 1, 2))
    assert [turns.next(owner, first_byte) for owner in "abc"][2] is None
    turns.release("a")
    assert (turns.ready, len(turns)) == (1, 3)
    assert len(turns.drain()) == 3
    turns.release("b")
    assert (turns.ready, len(turns), turns._lines) == (0, 0, {})


@pytest.mark.parametrize(("drop_oldest", "left"), [(False, [1, 2]), (True, [3, 4])])
def test_full_lines_drop_requests_of_the_busy_key_and_let_others_pass(drop_oldest: bool, left: list[int]) -> None:
    mailbox, dropped = Mailbox(10), []
    turns = KeyedQueue(mailbox, 2, 1000, lambda _, index: dropped.append(index), drop_oldest=drop_oldest)
    mailbox.put(frame(1, 1, 1, 1, 1, 2))
    assert turns.next("a", first_byte) is not None
    found = turns.next("b", first_byte)
    assert found is not None
    assert found[1] == 5, "the other key is served"
    assert [index for _, index in turns] == left
    assert sorted([*dropped, *left]) == [1, 2, 3, 4]


class Chat(Agent):
    """Notes what it does, and waits to be let go on."""

    supervision = Supervision(on_failure="resume")

    def __init__(self, log: list[str], gate: asyncio.Event) -> None:
        self.log, self.gate = log, gate

    @rpc(StringValue, StringValue, key=lambda ask: {"x": 1}[ask.value[0]] if ask.value[0] in "x!" else ask.value[0])
    async def say(self, ask: StringValue, ctx: Context) -> StringValue:
        self.log.append(f"{ask.value} begins")
        await self.gate.wait()
        self.log.append(f"{ask.value} ends")
        return ask


async def test_sessions_are_served_at_once_and_each_in_order(url: str) -> None:
    log: list[str] = []
    gate = asyncio.Event()
    async with Node(url, agents=[Chat(log, gate)]) as node:
        names = ["a1", "a2", "b1", "a3", "b2", "c1"]
        calls = [asyncio.ensure_future(node.request(StringValue(value=n), StringValue, to="chat")) for n in names]
        await until(lambda: len(log) == 3)
        assert log == ["a1 begins", "b1 begins", "c1 begins"]
        assert node.agent_statistics("chat").queued == 3
        gate.set()
        assert [(await call).value for call in calls] == names
        for session in "ab":
            said = [line for line in log if line.startswith(session)]
            assert said == [f"{session}{n} {what}" for n in range(1, len(said) // 2 + 1) for what in ("begins", "ends")]


async def test_a_key_that_fails_is_told_and_harms_nothing_else(url: str) -> None:
    gate = asyncio.Event()
    gate.set()
    async with Node(url, agents=[Chat([], gate)]) as node:
        with pytest.raises(HandlerFailed, match="KeyError"):
            await node.request(StringValue(value="!"), StringValue, to="chat")
        assert (await node.request(StringValue(value="x"), StringValue, to="chat")).value == "x"
        assert node.agent_statistics("chat").behaviors["say"].failed == 1


async def test_a_stop_answers_those_in_lines(url: str) -> None:
    log: list[str] = []
    async with Node(url) as user:
        host = Node(url, agents=[Chat(log, asyncio.Event())], drain_s=0.01)
        await host.start()
        calls = [asyncio.ensure_future(user.request(StringValue(value="a"), StringValue, to="chat")) for _ in range(3)]
        await until(lambda: host.agent_statistics("chat").queued == 2)
        await host.stop()
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(error).__name__ for error in errors] == ["HandlerFailed", "Busy", "Busy"]


def test_a_key_is_a_function() -> None:
    async def say(self: object, ask: StringValue, ctx: Context) -> StringValue:
        return ask

    with pytest.raises(DefinitionError, match="key='session': write a function"):
        rpc(StringValue, StringValue, key="session")(say)  # type: ignore[arg-type]

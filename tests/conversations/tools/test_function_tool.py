"""Calls of an agent's own tools: whatever goes wrong is a text for the model."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import pytest

from agentbus import Node
from agentbus.conversations._chat_types import Call
from agentbus.conversations.tools import as_tool, toolbox
from agentbus.conversations.tools._result_formatting import LONGEST, cut
from agentbus.testing import Simulation

from .world import Library, Talker, simulated


def called(tool: Any, arguments: str = "{}") -> str:
    """The result of one call in a simulation."""

    async def scenario(sim: Simulation) -> str:
        talker = Talker()
        await sim.node("a", agents=[talker])
        return await as_tool(tool).call(arguments, talker.ctx)

    return simulated(scenario)


def test_results_are_json() -> None:
    assert called(Library().lookup, '{"query": "Momo"}') == '[{"title":"Momo","pages":100}]'
    assert called(Library().lend, '{"title": {"name": "Momo", "pages": 7}}') == '{"name":"Momo for ","pages":"7"}'
    assert called(Library().give_back, '{"title": {}}') == "Done."


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ("{query", "not JSON"),
        ("[1]", "not a JSON object"),
        ("", "'query' is missing"),
        ('{"query": "x", "page": 1}', "no argument 'page'"),
        ('{"query": "x", "limit": "many"}', "'limit': Input should be a valid integer"),
        ('{"query": "\\ud800"}', "not JSON"),
        ('{"query": "\ud800", "a": 1, "b": 1, "c": 1, "d": 1, "e": 1, "f": 1}', "1 more mistakes"),
        ("[" * 100_000, "not JSON"),
    ],
)
def test_wrong_arguments_come_back_with_how_to_write_them(arguments: str, told: str) -> None:
    text = called(Library().lookup, arguments)
    assert told in text
    assert text.endswith('Write one JSON object: {"query": string, "limit": integer (optional)}.')
    assert len(text) < 700


def test_a_wrong_message_is_told() -> None:
    assert "no field named" in called(Library().lend, '{"title": {"nam": "Momo"}}')


def test_failures_are_told_without_a_traceback() -> None:
    assert called(Library().burn) == "burn failed: ValueError: no matches"
    assert called(Library().sleep) == "sleep gave no result within 2 s. It may have done its work in part."

    async def strange() -> object:
        """Returns what JSON can't say."""
        return object()

    assert "Return text or a dataclass" in called(strange)

    async def misled() -> None:
        """Awaits what was cancelled."""
        other = asyncio.ensure_future(asyncio.sleep(1))
        other.cancel()
        await other

    assert "cancelled elsewhere" in called(misled)


def test_long_results_are_cut_with_a_mark() -> None:
    text = cut("x" * 100_000)
    assert len(text) == LONGEST
    assert text.endswith("[cut here: the whole result has 100000 characters]")
    assert cut(text) == text


def test_a_cancelled_turn_ends_its_tool() -> None:
    ended: list[str] = []

    async def wait() -> None:
        """Waits."""
        try:
            await asyncio.sleep(1e9)
        finally:
            ended.append("wait")

    async def scenario(sim: Simulation) -> None:
        talker = Talker()
        await sim.node("a", agents=[talker])
        turn = asyncio.ensure_future(as_tool(wait).call("{}", talker.ctx))
        await sim.sleep(1)
        turn.cancel()
        with pytest.raises(asyncio.CancelledError):
            await turn

    simulated(scenario)
    assert ended == ["wait"]


async def test_blocking_tools_run_beside_the_event_loop() -> None:
    met = threading.Barrier(3, timeout=30)

    def block() -> str:
        """Blocks until two others are there."""
        met.wait()
        return threading.current_thread().name

    talker = Talker()
    async with Node("memory://blocking", agents=[talker]):
        calls = [as_tool(block).call("{}", talker.ctx) for _ in range(3)]
        assert threading.current_thread().name not in await asyncio.gather(*calls)


def test_a_toolbox_knows_its_tools_and_gives_each_a_name() -> None:
    async def scenario(sim: Simulation) -> None:
        talker, first, second = Talker(), Library(), Library()
        await sim.node("a", agents=[talker])
        tools = await toolbox(talker.ctx, [first.lookup, first.lookup, second.lookup])
        assert [offer.name for offer in tools.offers] == ["lookup", "lookup_2"]
        assert "Momo" in await tools.call(Call("1", "lookup_2", '{"query": "Momo"}'), talker.ctx)
        text = await tools.call(Call("1", "look_up", "{}"), talker.ctx)
        assert text == "There is no tool 'look_up'. The tools are: lookup, lookup_2."

    simulated(scenario)

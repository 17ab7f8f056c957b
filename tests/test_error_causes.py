"""Errors that Python or protobuf would report without their cause."""

import asyncio
import re
import sys

import pytest

import agentbus
from agentbus import Agent, Message, NoBids, Node, NoResponders, rpc
from agentbus._support._lazy import lazy_exports
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation


class Line(Message, package="causes"):
    cents: int = 0


class Quote(Message, package="causes"):
    item: str = ""
    count: int = 0
    line: Line | None = None
    sizes: list[float]
    stock: dict[str, int]


@pytest.mark.parametrize(
    ("values", "error", "text"),
    [
        ({"item": "tea", "count": "2"}, TypeError, "Quote.count takes int, and cannot store this str"),
        ({"count": 2, "item": 7}, TypeError, "Quote.item takes str, and cannot store this int"),
        ({"count": 2**70}, ValueError, "Quote.count takes int"),
        ({"sizes": [1.0, "2"]}, TypeError, "Quote.sizes takes list[float]"),
        ({"stock": {"tea": "2"}}, TypeError, "Quote.stock takes dict[str, int]"),
        ({"line": 3}, TypeError, "Quote.line takes Line"),
        ({"item": "\ud800"}, ValueError, "Quote.item takes str"),
        ({"cuont": 2}, ValueError, "cuont"),
    ],
)
def test_a_constructor_names_the_field_with_the_wrong_value(values, error, text):
    with pytest.raises(error, match=re.escape(text)):
        Quote(**values)


async def asynchronous(self):
    return b""


@pytest.mark.parametrize(
    ("snapshot", "remedy"),
    [(lambda _: "{}", "text.encode()"), (lambda _: {}, "json.dumps"), (asynchronous, "instead of `async def`")],
)
def test_a_snapshot_of_the_wrong_type_is_reported_with_the_remedy(snapshot, remedy):
    async def scenario(sim):
        with pytest.raises(TypeError, match=f"Till.snapshot returned.*{re.escape(remedy)}"):
            await sim.node("shop", agents=[type("Till", (CheckpointedAgent,), {"snapshot": snapshot})()])

    Simulation().run(scenario)


def test_a_failed_lazy_import_shows_its_cause(tmp_path, monkeypatch):
    (tmp_path / "broken.py").write_text("import os\nos.no_such_call()")
    monkeypatch.setattr(agentbus, "__path__", [*agentbus.__path__, str(tmp_path)])
    for get in (agentbus.__getattr__, lazy_exports("agentbus", {"agentbus.broken": ("broken",)})):
        with pytest.raises(ImportError, match="no_such_call") as raised:
            get("broken")
        assert isinstance(raised.value.__cause__, AttributeError)
    assert "agentbus.broken" not in sys.modules
    assert not hasattr(agentbus, "no_such_name")


async def test_a_request_from_another_loop_explains_the_reach_of_a_memory_url():
    class Shop(Agent):
        @rpc(Line, Line)
        async def quote(self, line, ctx):
            return line

    async def call():
        async with Node("memory://loops") as caller:
            await caller.request(Line(), Line, to="shop")

    async with Node("memory://loops", agents=[Shop()]) as node:
        await call()
        with pytest.raises(NoBids, match="same event loop"):
            await node.delegate(Line(), Line)
        with pytest.raises(NoResponders, match="same event loop") as raised:
            await asyncio.to_thread(asyncio.run, call())
    assert "agentbus ps" not in str(raised.value)


@pytest.mark.parametrize("fate", ["never started", "stopped", "crashed"])
def test_missing_agent_in_a_simulation_is_not_blamed_on_another_event_loop(fate):
    class Shop(Agent):
        @rpc(Line, Line)
        async def quote(self, line, ctx):
            return line

    async def scenario(sim):
        web = await sim.node("web")
        if fate != "never started":
            await sim.node("shop", agents=[Shop()])
        if fate == "stopped":
            await sim.stop("shop")
        if fate == "crashed":
            sim.crash("shop")
        await sim.sleep(30)
        with pytest.raises(NoResponders) as no_responders:
            await web.request(Line(), Line, to="shop")
        with pytest.raises(NoBids) as no_bids:
            await web.delegate(Line(), Line)
        assert not re.search("event loop|TestClient|agentbus ps", f"{no_responders.value} {no_bids.value}")

    Simulation().run(scenario)

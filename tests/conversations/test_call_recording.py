"""What a turn does without messages, as ``agentbus why`` and the audit log know it."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from pydantic import SecretStr

from agentbus import Agent, Context, Node, rpc
from agentbus._inspection._cause_tree import CauseTree, rows
from agentbus._inspection._chain_search import Chain
from agentbus.conversations import Ask, Model, Part, Usage, tool
from agentbus.runtime._causality_queries import found, written
from agentbus.testing import Simulation
from tests.ledger.test_deeds import copied, ledger, shown


def call(name: str, **arguments: object) -> dict[str, Any]:
    return {"id": name, "type": "function", "function": {"name": name, "arguments": json.dumps(arguments)}}


async def scripted(messages: list[Any], tools: object) -> AsyncIterator[Any]:
    """Calls tools, and then answers."""
    if messages[-1]["role"] == "tool":
        yield "done"
        yield Usage(120, 5)
        return
    yield call("lookup", query="boats")
    yield call("unlock", code="1234")
    yield call("count", words="a b")


class Library(Agent):
    """Knows books."""

    @tool
    async def count(self, words: str) -> int:
        """Counts words."""
        return len(words.split())


class Assistant(Agent):
    model = Model(scripted)

    @tool
    async def lookup(self, query: str) -> str:
        """Finds facts."""
        raise ValueError("no facts")

    @tool
    async def unlock(self, code: SecretStr) -> str:
        """Opens a door."""
        raise ValueError(code.get_secret_value())

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.lookup, self.unlock, *ctx.tools("books")]):
                yield part


def tree(wanted: str, nodes: list[Node]) -> list[str]:
    """What ``agentbus why`` shows in its second column."""
    chain = Chain(wanted)
    while questions := chain.questions():
        for question in questions:
            for node in nodes:
                told = found(node.bus.causes, question) or ()
                chain.take([written(node.name, each) for each in told if each is not None])
    return [message for _, message, _, _ in rows(chain, CauseTree(chain), "default", 100)]


def test_calls_of_models_and_tools_are_in_the_tree_and_in_the_audit_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def scenario(sim: Simulation) -> list[str]:
        log = ledger(sim)
        one = await sim.node("one", agents={"assistant": Assistant(), "log": log})
        client = await sim.node("client")
        await sim.node("two", agents=[Library()])
        async with client.stream(Ask(text="x"), Part, to="assistant", timeout_s=60) as parts:
            assert "".join([part.text async for part in parts]) == "done"
        await sim.sleep(1)
        await copied(log, one, tmp_path / "log")
        (asked,) = (each.id for each in client.bus.causes.about(f":{client.bus.epoch}:1") if each is not None)
        return tree(asked, [one, client])

    assert Simulation(seed=1).run(scenario) == [
        "client asks assistant: agentbus.wire.v1.Ask <--",
        "├─ assistant asks all: agentbus.wire.v1.FindTools",
        "├─ assistant asks its model",
        '├─ assistant calls lookup, arguments {"query": "boats"}, error lookup failed: ValueError: no facts',
        "├─ assistant calls unlock, arguments (secret), error (secret)",
        '├─ assistant calls count, arguments {"words": "a b"}, result 2',
        "├─ assistant asks library: agentbus.wire.v1.CallTool",
        "└─ assistant asks its model, tokens 120 + 5",
    ]
    records = [each for each in shown(tmp_path / "log", capsys) if each["type"] == "agentbus.decision"]
    logged = [json.loads(b64decode(each["payload"])) for each in records]
    assert [(each["agent"], each["what"]) for each in logged] == [
        ("assistant", "asks its model"),
        ("assistant", "calls lookup"),
        ("assistant", "calls unlock"),
        ("assistant", "calls count"),
        ("assistant", "asks its model"),
    ]
    message = logged[0]["facts"]["message"]
    assert logged[3]["facts"] == {"arguments": '{"words": "a b"}', "result": "2", "message": message}
    assert logged[4]["facts"]["tokens"] == "120 + 5"
    assert "1234" not in str(logged)

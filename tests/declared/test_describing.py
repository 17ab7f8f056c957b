"""Agents describe their messages to whoever asks, in protobuf and in JSON."""

from __future__ import annotations

import json

from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Message, Node, every, on, rpc
from agentbus.declared._type_description_replies import DESCRIBE, DescribeTypes, TypeDescriptions
from agentbus.messaging._encoding._serialization import parse_json
from agentbus.testing import Simulation
from harness.waiting import until


class Ask(Message, package="office"):
    name: str


class Told(Message, package="office"):
    text: str
    ask: Ask | None = None


class Moved(Message, package="office"):
    to: str


class Office(Agent):
    @rpc(Ask, Told)
    async def tell(self, ask: Ask, ctx: Context) -> Told:
        return Told(text=f"hello {ask.name}", ask=ask)

    @on(StringValue)
    async def hear(self, text: StringValue, ctx: Context) -> None: ...


class Clock(Agent):
    @every(60.0)
    async def tick(self, ctx: Context) -> None: ...


def names(answer: TypeDescriptions) -> list[str]:
    return [message.name for file in answer.files.file for message in file.message_type if file.package == "office"]


def test_an_agent_describes_what_it_hears_and_answers_and_any_type_that_its_process_knows():
    async def scenario(sim: Simulation) -> None:
        async with Node("memory://office", agents=[Office(), Clock()]) as node:
            told = await node.request(Ask(name="world"), Told)
            assert (told.text, told.ask) == ("hello world", Ask(name="world"))
            own = await node.request(DescribeTypes(), TypeDescriptions, to="office")
            assert names(own) == ["Ask", "Told"], "each behind those that it needs"
            assert "google/protobuf/wrappers.proto" in [file.name for file in own.files.file]
            other = await node.request(DescribeTypes(types=["office.Moved", "a.B"]), TypeDescriptions, to="clock")
            assert (names(other), list(other.unknown)) == (["Moved"], ["a.B"])

    Simulation(seed=1).run(scenario)


async def test_a_client_in_another_language_asks_in_json():
    async with Node("memory://page", realm="r", agents=[Office()]) as node:
        answers = []
        inbox = "r.in.page.1"
        node.transport.subscribe(inbox, lambda subject, body, reply, headers: answers.append((body, headers)))
        subject = f"r.to.office.{DESCRIBE.replace('.', '-')}"
        headers = {"Content-Type": "application/json"}
        for text in (json.dumps({"types": ["office.Ask"]}), "[]"):
            node.transport.send(subject, text.encode(), inbox, headers)
        await until(lambda: len(answers) == 2)
        assert names(parse_json(TypeDescriptions, answers[0][0])) == ["Ask"]
        assert "SchemaMismatch" in str(answers[1][1])

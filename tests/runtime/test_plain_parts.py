"""Clients without frames that ask for answers in parts: one that leaves harms nobody, and one may want the whole."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue
from structlog.testing import capture_logs

from agentbus import Agent, Context, Node, rpc
from harness.waiting import until
from tests.wire import wire

COUNT = "default.to.teller.google-protobuf-Int64Value"
SPELL = "default.to.teller.google-protobuf-StringValue"
JSON = {"Content-Type": "application/json"}


class Teller(Agent):
    """Counts, and spells."""

    @rpc(Int64Value, Int64Value, concurrency=1)
    async def count(self, until: Int64Value, ctx: Context) -> AsyncIterator[Int64Value]:
        for number in range(until.value):
            yield Int64Value(value=number)

    @rpc(StringValue, StringValue, join=lambda parts: StringValue(value="-".join(part.value for part in parts)))
    async def spell(self, word: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        for letter in word.value:
            yield StringValue(value=letter)


async def test_a_client_that_leaves_ends_its_own_request_only(url: str) -> None:
    with capture_logs() as logs:
        async with Node(url, agents=[Teller()]) as node, wire(url) as page:
            heard = page.hear("page")
            for _ in range(5):
                page.transport.send(COUNT, b'"1"', "nobody.hears", JSON)
                page.transport.send(COUNT, b'"20"', "page", JSON)
            page.transport.send(COUNT, b'"1000000"', "nobody.hears", JSON)
            await until(lambda: len(heard) == 5 * 21)
            await until(lambda: node.agent_statistics("teller").behaviors["count"].expired >= 1)
            ends = [message.headers["Agentbus-Parts"] for message in heard if "Agentbus-Parts" in message.headers]
            assert ends == ["20"] * 5
    assert [entry for entry in logs if entry["event"] == "behavior failed"] == []


@pytest.mark.parametrize("answer", ["whole", " Whole "])
async def test_a_client_can_ask_for_the_whole_answer(url: str, answer: str) -> None:
    async with Node(url, agents=[Teller()]), wire(url) as page:
        whole = await page.ask(SPELL, b'"boat"', {**JSON, "Agentbus-Answer": answer})
        assert (json.loads(whole.body), whole.headers.get("Agentbus-Part")) == ("b-o-a-t", None)
        refused = await page.ask(COUNT, b'"3"', {**JSON, "Agentbus-Answer": answer})
        assert refused.headers["Nats-Service-Error-Code"] == "400"
        assert "streaming reply" in refused.headers["Nats-Service-Error"]

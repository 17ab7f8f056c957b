"""Questions to all agents of a large node: answered in parts, whole, and with the number of answers."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Node, Refused, rpc
from agentbus._inspection._discovery import StatisticsCensus
from agentbus._inspection._queries import CommandConnection
from agentbus.runtime._discovery_service import AT_ONCE, GROUP, GROUP_BYTES, MAX_QUESTIONS, DiscoveryResponder
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from harness.waiting import until


class Idle(Agent):
    """Does nothing."""


class Echo(Agent):
    @rpc(StringValue, StringValue)
    async def echo(self, text, ctx):
        return text


async def test_all_agents_answer_with_their_number_and_a_few_in_each_turn(url: str) -> None:
    count = 10 * AT_ONCE
    answers: list[str] = []
    turns: list[int] = [0]
    async with Node(url, agents={f"a-{number}": Idle() for number in range(count)}) as node:

        def hear(subject: str, body: bytes, reply: str, headers: object) -> None:
            told = json.loads(body)
            assert told["metadata"]["agents"] == str(count)
            answers.append(told["name"])
            turns[-1] += 1

        node.transport.subscribe("here", hear)
        node.transport.send("$SRV.PING", b"", "here")
        async with asyncio.timeout(60.0):
            while len(answers) < count:
                turns.append(0)
                await asyncio.sleep(0)
        assert len(set(answers)) == count
        assert max(turns) <= 2 * AT_ONCE
        node.transport.subscribe("one", lambda subject, body, reply, headers: answers.append(body.decode()))
        node.transport.send("$SRV.PING.a-7", b"", "one")
        await until(lambda: len(answers) > count)
        assert "agents" not in json.loads(answers[-1])["metadata"]


async def test_questions_take_turns_and_too_many_are_left() -> None:
    transport = MemoryTransport(MemoryBroker(), name="a")
    await transport.connect()
    names = [str(number) for number in range(2 * AT_ONCE)]
    answered: list[int] = []
    roll_call = DiscoveryResponder(transport)
    for question in range(MAX_QUESTIONS + 1):
        roll_call.ask(names, lambda name, count, question=question: answered.append(question))  # type: ignore[misc]
    await until(lambda: len(answered) == (2 * MAX_QUESTIONS + 1) * AT_ONCE)
    first, later = answered[: (MAX_QUESTIONS + 1) * AT_ONCE], answered[(MAX_QUESTIONS + 1) * AT_ONCE :]
    assert first == sorted(first)
    assert later == [question for question in range(MAX_QUESTIONS) for _ in range(AT_ONCE)]
    roll_call.ask(names, lambda name, count: answered.append(-1))
    roll_call.close()
    await transport.close()
    assert answered.count(-1) == AT_ONCE


@pytest.mark.slow
@pytest.mark.parametrize(("max_payload", "replies"), [(1 << 20, [3]), (12_000, range(5, 10))])
async def test_grouped_replies_describe_the_same_services_as_single_replies(max_payload, replies):
    count = 2 * GROUP + 1
    transport = MemoryTransport(MemoryBroker(max_payload=max_payload))
    async with Node(transport=transport, agents={f"a-{number}": Echo() for number in range(count)}) as node:
        await node.request(StringValue(value="x"), StringValue, to="a-7")
        link, grouped, single = CommandConnection(transport, "test", "default"), StatisticsCensus(), StatisticsCensus()
        assert len(await link.collect("$SRV.STATS", grouped.query, timeout_s=30, census=grouped)) in replies
        assert len(await link.collect("$SRV.STATS", timeout_s=30, census=single)) == count
    found, expected = ([replace(each, process=None) for each in census.services()] for census in (grouped, single))
    assert grouped.complete
    assert found == expected
    assert {each.name: each.handled for each in found if each.handled} == {"a-7": 1}
    assert all(each.process.host for each in grouped.services())


async def test_grouped_replies_are_small_enough_for_a_slow_link():
    class Failing(Agent):
        @rpc(StringValue, StringValue)
        async def fail(self, text, ctx):
            raise Refused(text.value)

    agents = {f"{number}-{'x' * 50}": Failing() for number in range(GROUP)}
    transport = MemoryTransport(MemoryBroker())
    async with Node(transport=transport, agents=agents) as node:
        for name in agents:
            with pytest.raises(Refused):
                await node.request(StringValue(value="x" * 200), StringValue, to=name)
        link, census = CommandConnection(transport, "test", "default"), StatisticsCensus()
        sizes = [len(body) for body in await link.collect("$SRV.STATS", census.query, timeout_s=30, census=census)]
    assert max(sizes) <= GROUP_BYTES < sum(sizes)
    assert {service.name for service in census.services()} == set(agents)

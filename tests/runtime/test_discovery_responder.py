"""Questions to all agents of a large node: answered in parts, whole, and with the number of answers."""

from __future__ import annotations

import asyncio
import json

from agentbus import Agent, Node
from agentbus.runtime._discovery_service import AT_ONCE, MAX_QUESTIONS, DiscoveryResponder
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from tests.waiting import until


class Idle(Agent):
    """Does nothing."""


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

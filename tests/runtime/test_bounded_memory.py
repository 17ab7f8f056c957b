"""What is sent to a slow reader fills neither its memory nor the broker's."""

from __future__ import annotations

from random import Random

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Agent, Context, on
from agentbus.messaging._encoding._inbound_message import Inbound
from agentbus.messaging._encoding._serialization import Frame
from agentbus.messaging._requests._backpressure import STEP
from agentbus.runtime._behaviors._fair_mailbox import FairMailbox
from agentbus.runtime._behaviors._mailbox import Mailbox
from agentbus.testing import Simulation


def frame(source: str, *sizes: int) -> Inbound:
    payloads = [bytes(size) for size in sizes]
    inbound = Inbound(Frame("t", source, 1, 0, 1, 0, payloads, [], [], []), "s", "", 0.0)
    inbound.weight = sum(sizes)
    return inbound


def weight_of(mailbox: Mailbox) -> int:
    """What really waits, taken out and put back."""
    waiting = []
    while mailbox.waiting:
        waiting.append(mailbox.take_frame())
    for inbound, index in reversed(waiting):
        mailbox.give_back(inbound, index)
    return sum(inbound.weight for inbound, _ in waiting)


@pytest.mark.parametrize("kind", [Mailbox, FairMailbox])
@pytest.mark.parametrize("drop_oldest", [False, True])
def test_a_mailbox_never_holds_more_bytes_than_it_may(kind: type[Mailbox], drop_oldest: bool) -> None:
    rng, mailbox = Random(4), kind(50, 1000)
    put = taken = given_up = 0
    for _ in range(2000):
        if rng.random() < 0.6:
            sizes = [rng.choice((1, 40, 300)) for _ in range(rng.randint(1, 4))]
            put += len(sizes)
            inbound = frame(rng.choice("ab"), *sizes)
            if not mailbox.put(inbound):
                given_up += sum(len(places) for _, places in mailbox.put_some(inbound, drop_oldest=drop_oldest))
        elif mailbox.waiting:
            mailbox.take()
            taken += 1
        assert mailbox.weight <= 1200, "a frame that waits alone may be larger"
        assert (put, mailbox.size) == (taken + given_up + mailbox.size, mailbox.size)
    assert weight_of(mailbox) == mailbox.weight
    assert given_up > 100


@pytest.mark.parametrize("kind", [Mailbox, FairMailbox])
def test_what_is_larger_than_the_mailbox_is_let_in_alone(kind: type[Mailbox]) -> None:
    mailbox = kind(50, 1000)
    assert mailbox.put(frame("a", 5000))
    small = frame("b", 1)
    assert not mailbox.put(small)
    mailbox.take()
    assert mailbox.put(small)
    assert mailbox.weight == 1


class Learner(Agent):
    def __init__(self, got: list[int]) -> None:
        self.got = got

    @on(BytesValue)
    async def take(self, part: BytesValue, ctx: Context) -> None:
        self.got.append(len(part.value))


@pytest.mark.slow
def test_who_sends_much_keeps_pace_with_a_slow_line() -> None:
    got: list[int] = []

    async def scenario(sim: Simulation) -> None:
        sim.link(delay_s=(1.0, 1.0))
        await sim.node("slow", agents=[Learner(got)])
        sender = await sim.node("sender")
        for number in range(1, 9):
            await sender.send(BytesValue(value=bytes(STEP)), to="learner")
            assert number - len(got) <= 3, "two steps and one message are on their way at most"
        await sim.until(lambda: len(got) == 8)
        await sender.send(BytesValue(value=bytes(STEP)), to="nobody")
        await sender.send(BytesValue(value=bytes(STEP)), to="nobody")

    Simulation(seed=3).run(scenario)

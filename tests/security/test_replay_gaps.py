"""A durable event is handled once, however many later events have overtaken it."""

import asyncio
import random

import pytest

from agentbus import Agent, Message, on
from agentbus.entities import Entity
from agentbus.errors import StorageFailed
from agentbus.security._replay_claim_pages import Page, SharedPage
from agentbus.security._replay_claims import FIRST, Claims, ClaimVerdict
from agentbus.security._replay_gaps import MAX_GAPS
from agentbus.security._replay_protection import WINDOW
from agentbus.testing import Simulation

STREAM = bytes(16)


class Fleet:
    """The stored pages of a consumer's nodes. An event's place in the log equals its number."""

    def __init__(self):
        self.pages = {}

    def deliver(self, node, numbers, *, completes=True, offset=0):
        own = Page.from_bytes(self.pages.get(node, b""))
        shared = SharedPage(own, [Page.from_bytes(page) for name, page in self.pages.items() if name != node])
        verdicts = shared.claim_all(STREAM, [(number, number + offset, 1) for number in numbers])
        shared.complete((STREAM, number, number + offset) for number in numbers if completes)
        self.pages[node] = own.to_bytes()
        return verdicts


@pytest.mark.parametrize(("seed", "nodes"), [(0, 1), (1, 2), (2, 5)])
def test_lost_deliveries_are_new_and_all_others_are_taken(seed, nodes):
    rng, fleet = random.Random(seed), Fleet()
    lost, unfinished, done, first = [], [], [], 1
    while first < 4 * WINDOW:
        batch = range(first, first := first + rng.choice([1, 7, 100, 300]))
        fate = rng.choices([lost, unfinished, done], [2, 1, 20])[0]
        fate += batch
        if fate is not lost:
            node = rng.randrange(nodes) + first // WINDOW  # Nodes leave and join.
            assert set(fleet.deliver(node, batch, completes=fate is done)) == {FIRST}
    assert min(lost) < WINDOW
    rng.shuffle(lost)
    assert set(fleet.deliver("new", done[::7])) == {ClaimVerdict.DONE}
    assert set(fleet.deliver(0, unfinished, completes=False, offset=1)) == {ClaimVerdict.COPY}
    assert set(fleet.deliver(4, unfinished)) == {ClaimVerdict.AGAIN}
    assert set(fleet.deliver(4, lost[::2])) == {FIRST}
    assert set(fleet.deliver("newer", lost[1::2])) == {FIRST}
    for node in (0, 4, "newest"):
        assert set(fleet.deliver(node, lost + unfinished)) == {ClaimVerdict.DONE}


def test_the_events_of_other_nodes_leave_no_gaps():
    fleet = Fleet()
    for first in range(2, 3 * WINDOW, 256):
        for node in (0, 1):
            fleet.deliver(node, range(first + node, first + 256, 2))
    assert max(map(len, fleet.pages.values())) < WINDOW // 8 + 200
    assert fleet.deliver(0, [1]) == [FIRST]


def test_a_contested_event_stays_open_below_the_window():
    fleet, rival = Fleet(), Fleet()
    fleet.deliver("a", [1], completes=False)
    rival.deliver("b", [1], completes=False, offset=5)
    fleet.pages |= rival.pages
    fleet.deliver("c", [2 * WINDOW])
    del fleet.pages["b"]
    assert fleet.deliver("c", [1]) == [ClaimVerdict.AGAIN]


def test_the_oldest_gaps_are_forgotten_but_never_count_as_completed():
    fleet = Fleet()
    fleet.deliver("a", range(2, 2 * MAX_GAPS + WINDOW + 4, 2))
    assert fleet.deliver("a", [1, 2, 3, 4]) == [ClaimVerdict.OLD, ClaimVerdict.DONE, FIRST, ClaimVerdict.DONE]
    fleet.deliver("b", [4 * WINDOW])
    assert fleet.deliver("b", [1]) == [ClaimVerdict.OLD]


def test_a_claim_that_another_node_has_forgotten_does_not_count_as_completed():
    fleet, rival = Fleet(), Fleet()
    fleet.deliver("a", [1], completes=False)
    rival.deliver("b", range(2, 2 * MAX_GAPS + WINDOW + 4, 2))
    fleet.pages |= rival.pages
    assert [fleet.deliver(node, [1]) for node in "aac"] == [[ClaimVerdict.OLD]] * 3


def test_a_completion_that_moves_the_window_keeps_only_real_gaps():
    fleet, last = Fleet(), 3 * WINDOW
    for node in (0, 1):
        fleet.deliver(node, range(2 + node, WINDOW, 2))
    fleet.deliver(0, range(WINDOW, last))
    fleet.deliver(0, [last], completes=False)
    fleet.deliver(1, [last], completes=False)
    shared = SharedPage(Page.from_bytes(fleet.pages[1]), [Page.from_bytes(fleet.pages[0])])
    shared.complete([(STREAM, last, last)])
    fleet.pages[1] = shared.own.to_bytes()
    assert fleet.deliver(0, [1]) == [FIRST]


def test_gaps_do_not_displace_other_streams():
    shared = SharedPage(Page())
    shared.claim(b"other".ljust(16), 1, 1, 1)
    shared.complete([(b"other".ljust(16), 1, 1)])
    numbers = range(2, 2 * MAX_GAPS + WINDOW, 2)
    shared.claim_all(STREAM, [(number, number, 1) for number in numbers])
    shared.complete((STREAM, number, number) for number in numbers)
    assert len(Page.from_bytes(shared.own.to_bytes())) == 2


def test_a_record_without_gaps_has_forgotten_the_numbers_below_its_window():
    claims = Claims()
    claims.take_in_order(2 * WINDOW)
    claims = Claims.from_bytes(claims.to_bytes())
    claims.claim(4 * WINDOW, 1)
    verdicts = [claims.look(number, 2) for number in (WINDOW, WINDOW + 1, 2 * WINDOW, 2 * WINDOW + 1)]
    assert verdicts == [ClaimVerdict.OLD, FIRST, ClaimVerdict.DONE, FIRST]


@pytest.mark.parametrize(
    "damage", [lambda body: body[:-32], lambda body: body + body[-16:], lambda body: body[:-1] + b"\1"]
)
def test_invalid_gaps_are_refused(damage):
    claims = Claims()
    claims.claim(2 * WINDOW, 1)
    with pytest.raises(StorageFailed, match="can't be read"):
        Claims.from_bytes(damage(claims.to_bytes()))


class Reading(Message, package="tests.replay_gaps"):
    number: int


@pytest.mark.slow
def test_events_in_transit_to_a_crashed_worker_are_handled():
    handled = []

    class Reader(Agent):
        @on(Reading, durable="readings")
        async def read(self, reading, ctx):
            handled.append(reading.number)

    async def scenario(sim):
        sensor = await sim.node("sensor")
        for name in "ab":
            await sim.node(name, agents=[Reader()])
        await sim.sleep(2)
        sim.freeze("a")
        for first in range(0, WINDOW + 504, 100):
            await asyncio.gather(*(sensor.publish(Reading(number=first + each), durable=True) for each in range(100)))
        sim.crash("a")
        await sim.sleep(10)
        assert len(handled) < WINDOW + 504
        await sim.sleep(60)

    Simulation(seed=1, signed=True).run(scenario)
    assert sorted(handled) == list(range(WINDOW + 504))


@pytest.mark.slow
@pytest.mark.parametrize("burst", [100, WINDOW + 504])
def test_an_entity_handles_an_event_that_is_sent_again_during_a_burst(burst):
    handled = set()

    class Meters(Entity):
        state = Reading

        @on(Reading, key=lambda reading: reading.number % 4)
        async def read(self, reading, ctx):
            handled.add(reading.number)

    async def scenario(sim):
        sensor = await sim.node("sensor")
        await sim.node("worker", agents=[Meters()])
        await sensor.publish(Reading(number=-2), durable=True)
        await sim.sleep(5)
        sim.link("sensor", "broker", loss=1)
        late = asyncio.ensure_future(sensor.publish(Reading(number=-1), durable=True))
        await sim.sleep(0.01)
        sim.link("sensor", "broker")
        for first in range(0, WINDOW + 504, burst):
            await asyncio.gather(*(sensor.publish(Reading(number=first + each), durable=True) for each in range(burst)))
        await late
        await sim.sleep(10)

    Simulation(seed=1, signed=True).run(scenario)
    assert handled == set(range(-2, WINDOW + 504))

"""Signed durable events are judged by the time of their storage, and a publisher's fast clock is reported."""

from collections import Counter
from contextlib import suppress
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from agentbus import Agent, Backoff, on
from agentbus.errors import DeadlineExceeded, Refused, Unauthorized
from agentbus.messaging._durable._realm_event_history import HistoryEntry, HistoryWriter
from agentbus.monitoring._dashboard._agent_problems import agent_problems
from agentbus.monitoring._dashboard._fleet import Fleet
from agentbus.monitoring._dashboard._history_index import HistoryIndex
from agentbus.security import Guard
from agentbus.testing._virtual_time import EPOCH_S
from tests.entities.journal import Journal, lines, note, simulated
from tests.runtime.singletons.till import Fare, Till, booked, logged, pay
from tests.security.guards import ISSUERS, OPERATOR_ISSUER, enrolled, pair_of

DAY_S = 86400
KINDS = pytest.mark.parametrize("kind", ["plain", "entity", "singleton"])


class Sink(Agent):
    def __init__(self, numbers):
        self.numbers = numbers

    @on(Fare, durable="sink", max_deliver=1, backoff=Backoff(first_s=1.0, max_s=1.0))
    async def book(self, fare, ctx):
        self.numbers.append(fare.number)


class City:
    def __init__(self, sim, kind):
        self.sim, self.kind, self.ahead_s, self.numbers = sim, kind, Counter(), []

    async def node(self, name, *agents, **options):
        def clock():
            return EPOCH_S + self.sim.now() + self.ahead_s[name]

        enrolment = enrolled(
            name, "sink", "journal", "till", now_s=EPOCH_S - 40 * DAY_S, valid_s=100 * DAY_S, **options
        )
        guard = Guard(pair_of(name), enrolment, {**ISSUERS, OPERATOR_ISSUER.key: "operator"}, "city", clock=clock)
        return await self.sim.node(name, agents=agents, realm="city", guard=guard)

    async def start(self, *readers, publisher="web"):
        agent = {"plain": lambda: Sink(self.numbers), "entity": Journal, "singleton": Till}[self.kind]
        nodes = [await self.node(name, agent()) for name in readers]
        self.web = await self.node(publisher)
        await self.sim.sleep(5)
        self.keys = "abcdefgh" if len(readers) > 1 else "a"
        return nodes[0]

    async def publish(self, *numbers):
        if self.kind != "entity":
            await pay(self.web, numbers)
            return
        for number in numbers:
            for key in self.keys:
                await note(self.web, key, str(number))

    async def handled(self):
        """Only an entity keeps the order of events that are retried."""
        if self.kind == "entity":
            (texts,) = {tuple(await lines(self.web, key)) for key in self.keys}
            return list(map(int, texts))
        return sorted(self.numbers if self.kind == "plain" else (await booked(self.web)).numbers)


@KINDS
@pytest.mark.parametrize("readers", ["a", "ab"])
@simulated
async def test_reader_that_is_far_ahead_makes_no_dead_letters(sim, kind, readers):
    city = City(sim, kind)
    a = await city.start(*readers)
    city.ahead_s["a"] = 400 * DAY_S
    await city.publish(1, 2, 3)
    await sim.sleep(30)
    assert "events became dead letters" not in logged(sim, "warning")
    assert "clock" in a.not_ready
    if readers == "a":
        city.ahead_s["a"] = 0
    await city.publish(4)
    await sim.sleep(20)
    with suppress(DeadlineExceeded):  # The first request can still reach the node with the wrong clock.
        await city.handled()
    assert await city.handled() == [1, 2, 3, 4]


@KINDS
@simulated
async def test_event_that_is_stored_a_month_after_its_signature_is_a_dead_letter(sim, kind):
    city = City(sim, kind)
    a = await city.start("a")
    city.ahead_s["web"] = -31 * DAY_S
    await city.publish(1)
    city.ahead_s["web"] = 0
    await city.publish(2)
    await sim.sleep(10)
    assert [each["error"] for each in sim.logs if each["event"] == "events became dead letters"] == ["ExpiredFrame"]
    assert (await city.handled(), a.not_ready) == ([2], "")


@pytest.mark.parametrize("kind", ["plain", "entity"])
@pytest.mark.parametrize("is_late", [False, True])
@simulated
async def test_old_letter_needs_to_be_accepted_only_if_its_event_was_stored_late(sim, kind, is_late, monkeypatch):
    city = City(sim, kind)
    await city.start("a")
    with monkeypatch.context() as patch:
        patch.setattr(Guard, "_speaker", Mock(side_effect=Unauthorized("a passing fault")))
        city.ahead_s["web"] = -31 * DAY_S * is_late
        await city.publish(1)
        city.ahead_s["web"] = 0
        await sim.sleep(5)
    await sim.stop("a")
    await sim.skip(40 * DAY_S)
    await city.start("b", publisher="web2")
    operator = await city.node("operator", is_operator=True)
    [letter] = await operator.dead_letters.ls()
    if is_late:
        with pytest.raises(Refused, match="--accept"):
            await operator.dead_letters.retry(letter.number)
    await operator.dead_letters.retry(letter.number, accept=is_late)
    await sim.sleep(5)
    assert await city.handled() == [1]


@KINDS
@simulated
async def test_event_from_a_fast_clock_waits_and_its_sender_is_reported(sim, kind, monkeypatch):
    def record(_, kind, details=None, **fields):
        history.add(HistoryEntry(kind=kind, node="a", at_s=sim.now(), **fields))

    city, history, fleet = City(sim, kind), HistoryIndex(), Fleet()
    (agent,) = (await city.start("a")).cells
    monkeypatch.setattr(HistoryWriter, "add", record)
    city.ahead_s["web"] = 20
    await city.publish(1)
    city.ahead_s["web"] = 0
    await sim.sleep(12)
    assert "malformed message dropped" not in logged(sim, "warning")
    trend = SimpleNamespace(agent=agent, retrying=1, retrying_since_s=0.0, grows=lambda _: False)
    monkeypatch.setitem(fleet.queues, ("durable", agent), trend)
    (problem,) = agent_problems(fleet, history, {}, sim.now())
    warning = next(each for each in sim.logs if each["event"] == "signed message refused")
    for text in (warning["error"], problem.error):
        assert "clock of node 'web' was ahead" in text
        assert "agentbus entity skip" in text
    await sim.sleep(60)
    assert await city.handled() == [1]

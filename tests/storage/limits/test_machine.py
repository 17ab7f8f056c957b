"""Decisions of the keeper that depend on the exact moment of a fault."""

import pytest

from agentbus._turns._limits._codec import LimitRecord, LimitReport, PermitRequest
from agentbus._turns._limits._machine import KeeperMachine
from agentbus._turns._limits._model import LimitTerms


def granted(machine, now):
    machine.grant(now)
    return {inbox: list(reply.granted) for inbox, reply in machine.replies(now, acknowledges_all=False)}


def test_a_turn_is_called_again_as_soon_as_its_waker_is_gone():
    machine = KeeperMachine(LimitTerms(rate=1), LimitRecord(), 0, 0)
    report = LimitReport(number=1, is_full=True, requests=[PermitRequest(ticket=7, turn=1, is_parked=True)])
    machine.receive("a", report, 0)
    machine.receive("b", report, 0.1)
    assert granted(machine, 0.1) == {"b": [7]}
    machine.drop(machine.holders["b"], 2)
    assert granted(machine, 2) == {"a": [7]}


def requests(numbers, since_s=0):
    waiting = [PermitRequest(ticket=each, since_s=since_s + each) for each in numbers]
    return LimitReport(number=1, is_full=True, requests=waiting)


def test_reports_between_two_batches_do_not_split_the_next_batch():
    machine = KeeperMachine(LimitTerms(rate=1000), LimitRecord(), 0, 0)
    machine.receive("a", requests(range(1, 3000)), 0)
    sizes, started = [], []
    for step in range(1, 1500):
        machine.receive("a", LimitReport(number=step + 1, started=started, ended=started), step / 1000)
        started = granted(machine, step / 1000).get("a", [])
        sizes += [len(started)] if started and step > 1100 else []
    assert min(sizes) >= 35


def test_a_frozen_holder_is_skipped_and_keeps_its_place():
    machine = KeeperMachine(LimitTerms(rate=10), LimitRecord(), 0, 0)
    machine.receive("a", requests(range(1, 40)), 0)
    machine.receive("b", requests(range(1, 40), since_s=100), 0)
    first = granted(machine, 0)["a"]
    machine.receive("a", LimitReport(number=2, started=first, ended=first), 0)
    holders = [inbox for step in range(100, 165) for inbox, each in granted(machine, step / 100).items() for _ in each]
    assert holders == ["a"] * 4 + ["b"] * 3
    machine.receive("a", LimitReport(number=3), 1.7)
    assert granted(machine, 1.75) == {"a": [15, 16]}


def test_a_keeper_without_slots_passes_the_running_calls_on_to_its_successor():
    machine = KeeperMachine(LimitTerms(rate=5), LimitRecord(), 0, 0)
    machine.receive("a", LimitReport(number=1, is_full=True, requests=[PermitRequest(ticket=7)]), 0)
    assert granted(machine, 0) == {"a": [7]}
    machine.receive("a", LimitReport(number=2, started=[7]), 0)
    successor = KeeperMachine(LimitTerms(running=1), machine.record(1), 1, 1)
    successor.receive("b", LimitReport(number=1, is_full=True, requests=[PermitRequest(ticket=8)]), 1)
    assert granted(successor, 1) == {}


def called_turns(count, arrival_s):
    """Return a keeper that has called turns of priority 0, which have then asked with the tickets from 101."""
    machine = KeeperMachine(LimitTerms(running=count), LimitRecord(), 0, 0)
    turns = range(1, count + 1)
    places = [PermitRequest(ticket=each, turn=each, is_parked=True) for each in turns]
    machine.receive("a", LimitReport(number=1, is_full=True, requests=places), 0)
    assert granted(machine, 0) == {"a": list(turns)}
    machine.receive("a", LimitReport(number=2, ended=turns), 0)
    machine.grant(arrival_s)
    tickets = [PermitRequest(ticket=100 + each, turn=each) for each in turns]
    machine.receive("a", LimitReport(number=3, requests=tickets), arrival_s)
    return machine


@pytest.mark.parametrize(
    ("arrival_s", "rank", "expected"),
    [
        (2, {"priority": 1}, [*range(201, 210), 101, 210, 211]),
        (0.5, {"priority": 1}, list(range(101, 113))),
        (2, {"priority": 0}, list(range(101, 113))),
        (2, {"priority": 1, "sender": "other"}, list(range(101, 113))),
    ],
)
def test_only_a_higher_priority_overtakes_called_turns_and_only_if_they_are_late(arrival_s, rank, expected):
    machine = called_turns(12, arrival_s)
    others = [PermitRequest(ticket=each, **rank) for each in range(201, 221)]
    machine.receive("a", LimitReport(number=4, requests=others), arrival_s)
    assert granted(machine, arrival_s) == {"a": expected}

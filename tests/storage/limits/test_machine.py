"""Decisions of the keeper that depend on the exact moment of a fault."""

from agentbus.storage._limits._codec import LimitRecord, LimitReport, PermitRequest
from agentbus.storage._limits._machine import KeeperMachine
from agentbus.storage._limits._model import LimitTerms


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


def test_a_keeper_without_slots_passes_the_running_calls_on_to_its_successor():
    machine = KeeperMachine(LimitTerms(rate=5), LimitRecord(), 0, 0)
    machine.receive("a", LimitReport(number=1, is_full=True, requests=[PermitRequest(ticket=7)]), 0)
    assert granted(machine, 0) == {"a": [7]}
    machine.receive("a", LimitReport(number=2, started=[7]), 0)
    successor = KeeperMachine(LimitTerms(running=1), machine.record(1), 1, 1)
    successor.receive("b", LimitReport(number=1, is_full=True, requests=[PermitRequest(ticket=8)]), 1)
    assert granted(successor, 1) == {}

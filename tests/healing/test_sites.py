"""Healing in a realm with sites."""

import pytest

from agentbus.faults import FAILED, LYING, SILENT, SLOW
from agentbus.healing import HealingConfig, Policy, Quarantine, Rehost, Restart, on_fault
from agentbus.healing._fault_knowledge import Knowledge
from agentbus.healing._machine import HealingMachine
from agentbus.healing._model import Arrived, Gone, Life, Trouble
from agentbus.peers import PeerId, Standing

SITES = {f"office-{n}": "hub" for n in range(5)} | {f"till-{n}": "north" for n in range(3)} | {"early": ""}
EPOCHS = {node: 100 + number for number, node in enumerate(SITES)}


class Strict(Policy):
    @on_fault(FAILED, SILENT, SLOW)
    def everything(self, fault, known):
        return [Quarantine(), Rehost(), Restart()]


def healer(me, policy=None):
    knowledge = Knowledge(HealingConfig(faulty=2, max_share=0.34))
    knowledge.site, knowledge.at_hub, knowledge.sites = SITES[me], SITES[me] == "hub", dict(SITES)
    machine = HealingMachine(me, policy or Policy(), knowledge)
    for node, epoch in EPOCHS.items():
        machine.handle(Arrived(node=node, epoch=epoch), 0.0)
    return machine


def fault(kind, node):
    return Trouble(kind=kind, life=Life("", node, EPOCHS[node]))


def test_rehosting_chooses_an_actor_and_a_target_at_the_same_site():
    for node in ("till-1", "till-2"):
        (record,) = healer("till-0").preview(fault(FAILED, node), 1.0)
        assert (record.action, SITES[record.target], SITES[record.outcome.split()[-1]]) == ("rehost", "north", "north")


def test_a_liar_at_another_site_is_quarantined_but_not_restarted():
    assert [record.action for record in healer("office-0").preview(fault(LYING, "till-1"), 1.0)] == ["quarantine"]


@pytest.mark.parametrize("kind", [FAILED, SILENT, SLOW])
def test_no_rule_quarantines_an_unreachable_node_of_another_site(kind):
    machine = healer("till-0", Strict())
    (effect,) = machine.handle(fault(kind, "office-1"), 1.0)
    assert "another site" in effect.record.outcome
    assert list(machine.knowledge.beliefs()) == []
    assert machine.next_deadline() is None


def test_a_node_is_trusted_when_its_uplink_is_back():
    machine, epoch = healer("office-0"), EPOCHS["till-1"]
    machine.handle(Gone(node="till-1", epoch=epoch), 1.0)
    machine.handle(fault(FAILED, "till-1"), 1.0)
    machine.handle(Arrived(node="till-1", epoch=epoch), 9.0)
    assert machine.knowledge.standing(PeerId("any", epoch)) is Standing.TRUSTED


def test_only_the_hub_heals_a_node_that_started_before_the_realm_had_sites():
    assert [record.action for record in healer("office-0").preview(fault(FAILED, "early"), 1.0)] == ["rehost"]
    assert [record.action for record in healer("till-0").preview(fault(FAILED, "early"), 1.0)] == ["none"]

"""An estimate describes a recent state of the whole fleet, whatever happens to the values and the network."""

import pytest

from agentbus.aggregation import AggregationConfig, Aggregator, Rounds
from agentbus.aggregation._machine import LOST_S
from agentbus.aggregation._model import Lost
from agentbus.membership import Membership
from agentbus.testing import Simulation


async def meters(sim, size=5):
    found = [Aggregator() for _ in range(size)]
    for number, each in enumerate(found):
        each.contribute("power", 2.0**number)
        await sim.node(f"n{number}", agents=[Membership(), each])
    await sim.until(lambda: totals(found) == {2**size - 1}, every_s=0.5)
    return found


def totals(aggregators):
    return {estimate and round(estimate.total, 2) for estimate in (each.estimate("power") for each in aggregators)}


@pytest.mark.parametrize("mode", ["push-pull", "push-sum"])
def test_a_load_that_moves_between_nodes_is_counted_once(mode):
    rounds = Rounds(AggregationConfig(mode=mode), seed=2)
    rounds.join(*"abcd")
    seen = set()
    for turn in range(250):
        for number, node in enumerate("abcd"):
            rounds.contribute(node, "power", 9.0 * (turn % 4 == number))
        rounds.run()
        if turn > 100:
            seen |= totals(rounds.machines.values())
    assert seen == {9}


@pytest.mark.slow
def test_every_figure_goes_from_the_old_state_to_the_new_state_after_a_withdrawal():
    async def scenario(sim):
        fleet, seen = await meters(sim, 3), set()
        fleet[2].withdraw("power")
        for _ in range(75):
            await sim.sleep(0.2)
            for each in (aggregator.estimate("power") for aggregator in fleet):
                seen.add((each.nodes, each.count, round(each.mean, 2), round(each.variance, 2), each.maximum))
                assert 0 < each.age_s < 15
        assert seen == {(3, 3, 2.33, 1.56, 4), (3, 2, 1.5, 0.25, 2)}

    Simulation(seed=1).run(scenario)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("fault", ["alone", "pair", "frozen", "broker"])
def test_a_node_that_is_cut_off_keeps_the_last_estimate(fault):
    async def scenario(sim):
        fleet, names = await meters(sim), [f"n{number}" for number in range(5)]
        if fault == "frozen":
            sim.freeze("n0")
        elif fault == "broker":
            sim.crash("broker")
        else:
            cut = 1 + (fault == "pair")
            sim.partition(names[:cut], names[cut:])
        await sim.sleep(40)
        assert totals(fleet[:1]) == {31}
        assert fleet[0].estimate("power").age_s > 40
        assert totals(fleet[2:]) == {{"pair": 28, "broker": 31}.get(fault, 30)}
        if fault == "frozen":
            sim.thaw("n0")
        elif fault == "broker":
            await sim.restart("broker")
        sim.heal()
        while max(each.estimate("power").age_s for each in fleet) > 15:
            await sim.sleep(0.5)
            assert totals(fleet[:1]) == {31}

    Simulation(seed=3, limit_s=120).run(scenario)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("delay_s", [0.05, 0.3])
def test_an_epoch_settles_although_replies_take_longer_than_a_round(delay_s):
    async def scenario(sim):
        fleet = await meters(sim)
        sim.link(delay_s=(delay_s, 1.1 * delay_s))
        fleet[0].contribute("power", 11.0)
        await sim.until(lambda: totals(fleet) == {41}, every_s=1, timeout_s=150)

    Simulation(seed=4).run(scenario)


def test_the_last_node_is_the_fleet_if_the_others_have_stopped_gracefully():
    async def scenario(sim):
        fleet = await meters(sim, 3)
        await sim.stop("n1")
        await sim.stop("n2")
        await sim.until(lambda: totals(fleet[:1]) == {1}, every_s=1, timeout_s=15)

    Simulation(seed=5).run(scenario)


@pytest.mark.parametrize(("lost", "total"), [("cde", 2), ("bcde", 5)])
def test_only_a_group_gives_up_a_lost_majority(lost, total):
    rounds = Rounds(AggregationConfig(period_s=LOST_S / 100))
    rounds.join(*"abcde")
    for node in "abcde":
        rounds.contribute(node, "power", 1.0)
    rounds.run(40)
    rounds.leave(*lost)
    for machine in rounds.machines.values():
        for node in lost:
            machine.handle(Lost(node), 0.0)
    rounds.run(90)
    assert totals(rounds.machines.values()) == {5}
    rounds.run(60)
    assert totals(rounds.machines.values()) == {total}


def test_a_value_whose_square_overflows_is_refused():
    with pytest.raises(ValueError, match="too large"):
        Aggregator().contribute("power", 1e200)

"""A federation in a simulation: what becomes of each learner, and of the weights."""

import numpy as np
import pytest

from agentbus import Agent, Node, TooFewReplies, on
from agentbus.detection import Detection, Finding, quorum_of
from agentbus.errors import ConfigurationError
from agentbus.faults import LEFT_OUT, Fault
from agentbus.learning import Federation, eight_bit, homomorphic, masks, median, momentum, multi_krum, noise
from agentbus.membership import Membership, local
from agentbus.testing import Simulation

from .toys import Adds, Judges

START = [np.zeros(3), np.zeros((2, 2), "f4")]


def trained(agents, count=3, start=START, seed=1, also=None, **options):
    """The rounds and the weights of a training with these agents, each on a node of its name."""
    until, plan = options.pop("until", None), options.pop("plan", {})

    async def scenario(sim):
        for name, agent in agents.items():
            await sim.node(name, agents=[agent])
        node = await sim.node("coordinator")
        federation = Federation(node, start, name="toys", **options)
        done = []
        async for each in federation.rounds(count, until=until, **plan):
            done.append(each)
            if also is not None:
                await also(sim, each)
        return done, federation.weights

    return Simulation(seed=seed).run(scenario)


def test_federation_takes_the_mean_by_samples():
    rounds, weights = trained({"a": Adds(1), "b": Adds(3)}, plan={"epochs": 2})
    assert [each.number for each in rounds] == [1, 2, 3]
    assert rounds[0].counted == ("a", "b")
    assert rounds[0].left_out == {}
    assert rounds[0].metrics == {"loss": pytest.approx((1 * 1 + 3 / 3) / 4)}
    assert np.array_equal(weights[0], np.full(3, 3 * 2.5))
    assert weights[1].dtype == np.float32
    assert weights[1].shape == (2, 2)


def test_learner_hears_the_plan_and_may_change_the_weights():
    learner = Adds(2, "in place")
    _, weights = trained({"a": learner}, count=2, plan={"epochs": 2, "rate": 0.5, "layers": [1, 2]})
    assert learner.seen == [(1, {"epochs": 2, "rate": 0.5, "layers": [1, 2]}), (2, learner.seen[0][1])]
    assert weights[0][0] == 4.0


@pytest.mark.parametrize(
    ("odd", "outcome", "detail"),
    [
        ("nan", "not finite", ""),
        ("shape", "wrong shape", ""),
        ("text", "refused", "fit returned a str"),
        ("raise", "refused", "ZeroDivisionError: no data"),
    ],
)
def test_round_leaves_out_what_is_no_update(odd, outcome, detail):
    rounds, weights = trained({"a": Adds(1), "b": Adds(1, odd)}, count=2)
    for each in rounds:
        assert each.counted == ("a",)
        assert each.left_out == {"b": outcome}
        assert detail in each.details.get("b", "")
    assert weights[0][0] == 2.0


def test_slow_learner_is_late_until_it_has_ended():
    slow = Adds(9, takes_s=12.0)
    learners = {"a": Adds(1, takes_s=2.5), "b": Adds(1, takes_s=2.5), "slow": slow}
    rounds, weights = trained(learners, 6, enough=2, grace_s=1)
    assert [each.left_out for each in rounds] == [{"slow": "late"}] * 6
    assert [number for number, _ in slow.seen] == [1, 6]  # it was busy in the rounds between
    assert weights[0][0] == 6.0


def test_round_without_enough_ends_at_its_deadline():
    rounds, _ = trained({"a": Adds(1), "slow": Adds(1, takes_s=1000.0)}, 2, deadline_s=5.0)
    assert [each.left_out for each in rounds] == [{"slow": "late"}] * 2


def test_learner_that_dies_is_left_out_and_comes_back():
    agents = {"a": Adds(1, takes_s=0.5), "b": Adds(1, takes_s=0.5)}

    async def crash(sim, done):
        if done.number == 2:
            sim.crash("b")
        if done.number == 6:
            await sim.restart("b")

    rounds, weights = trained(agents, 14, also=crash)
    assert rounds[2].left_out == {"b": "died"}
    assert rounds[5].counted == ("a",)
    assert rounds[-1].counted == ("a", "b")
    assert weights[0][0] == 14.0


def test_evaluation_is_of_the_new_weights_and_can_end_the_run():
    rounds, _ = trained({"a": Judges(1), "b": Judges(1)}, 50, until=lambda done: done.evaluation["first"] >= 4.0)
    assert [each.evaluation["first"] for each in rounds] == [1.0, 2.0, 3.0, 4.0]


def test_rule_names_the_learners_that_it_refuses():
    agents = {name: Adds(1) for name in "abcdefg"} | {"x": Adds(1000), "y": Adds(1000)}
    rounds, weights = trained(agents, 2, rule=multi_krum(2))
    assert rounds[0].left_out == {"x": "refused", "y": "refused"}
    assert rounds[0].details["x"] == "far from the others"
    assert weights[0][0] == pytest.approx(2.0)


def test_sample_draws_some_learners_for_each_round():
    rounds, _ = trained({name: Adds(1) for name in "abcdefghij"}, 12, sample=0.3)
    assert {len(each.counted) for each in rounds} == {3}
    assert len({each.counted for each in rounds}) > 5


def test_server_rule_and_compression():
    _, weights = trained({"a": Adds(1), "b": Adds(1)}, 2, server=momentum(0.5), compress=eight_bit())
    assert weights[0][0] == pytest.approx(1.0 + 1.5, rel=0.01)


def test_noise_draws_learners_independently_and_states_its_epsilon():
    agents = {name: Adds(1) for name in "abcdefghij"}
    rounds, weights = trained(agents, 30, sample=0.1, privacy=noise(sigma=0.01, clip=4.0, seed=1))
    counts = [len(each.counted) for each in rounds]
    assert set(counts) > {0, 1, 2}
    assert weights[0][0] == pytest.approx(sum(counts), abs=1.0)  # the sum is divided by the one that is expected


def test_learners_of_another_federation_are_not_asked():
    other = Adds(1)
    other.federation = "others"
    rounds, _ = trained({"a": Adds(1), "b": other}, 2)
    assert rounds[0].counted == ("a",)
    assert other.seen == []


def test_nobody_there_is_an_error_that_says_what_to_start():
    with pytest.raises(
        TooFewReplies, match=r"0 of 2 learners joined in 3 s \(none\). Start the others, with federation = 'toys'"
    ):
        trained({}, enough=2, deadline_s=3.0)


def test_no_usable_update_is_an_error_that_names_the_reasons():
    with pytest.raises(TooFewReplies, match="no update could be used: a: not finite"):
        trained({"a": Adds(1, "nan")})


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"enough": 0}, "enough=0"),
        ({"sample": 0.0}, "sample=0.0"),
        ({"deadline_s": float("nan")}, "deadline_s=nan"),
        ({"start": np.zeros(3)}, "use a list of numpy arrays, not ndarray"),
        ({"start": [np.array(["a"])]}, "start\\[0\\]: use an array of numbers"),
        ({"start": [np.array([np.inf])]}, "not finite"),
        ({"rule": median(), "privacy": masks(threshold=2)}, "must see single updates"),
        ({"compress": eight_bit(), "privacy": masks(threshold=2)}, "leave one out"),
        ({"plan": {"model": object()}}, "Use numbers, strings"),
    ],
)
def test_arguments_that_can_not_work(options, text):
    with pytest.raises(ConfigurationError, match=text):
        trained({"a": Adds(1)}, **options)


def test_learner_that_is_left_out_again_and_again_is_reported():
    heard = []

    class Hears(Agent):
        @on(Fault, topic="{node}")
        async def note(self, fault, ctx):
            heard.append((fault.kind, fault.agent, fault.node, fault.recovered))

    class Knows:  # an application's own check
        async def reproduce(self, kind, accused, evidence):
            return Finding.CONFIRMED if "'toys'" in evidence else Finding.UNKNOWN

    async def scenario(sim):
        detections = [Detection(quorum_of(1), reproducers={LEFT_OUT: Knows()}) for _ in range(3)]
        node = await sim.node("coordinator", agents=[Membership(local()), detections[0], Hears()])
        bad = Adds(1, "nan", takes_s=0.5)
        await sim.node("good", agents=[Membership(local()), detections[1], Adds(1)])
        await sim.node("bad", agents=[Membership(local()), detections[2], bad])
        federation = Federation(node, START, name="toys")
        async for done in federation.rounds(9):
            if done.number == 7:
                bad.odd = ""
        await sim.sleep(1.0)
        return detections[1].verdicts()

    (verdict,) = Simulation(seed=1).run(scenario)
    assert (verdict.kind, verdict.agent.name) == ("left-out", "bad")
    assert heard[0] == ("left-out", "bad", "bad", False)
    assert ("left-out", "bad", "bad", True) in heard


@pytest.mark.parametrize("scheme", [masks(threshold=3), homomorphic()])
def test_hidden_updates_give_the_same_mean(scheme):
    agents = {name: Adds(number) for number, name in enumerate("abcde", 1)}
    rounds, weights = trained(agents, 2, privacy=scheme)
    assert rounds[0].counted == tuple("abcde")
    plain = sum(1 / number for number in range(1, 6)) / 5  # samples are hidden, too
    assert rounds[0].metrics == {"loss": pytest.approx(plain)}
    assert weights[0][0] == pytest.approx(2 * 55 / 15, rel=1e-6)


def test_hidden_updates_leave_out_who_drops_out_or_has_none():
    agents = {name: Adds(1) for name in "abcde"} | {"x": Adds(1, "nan"), "y": Adds(1, takes_s=1000.0)}
    rounds, weights = trained(agents, 2, privacy=masks(threshold=4), enough=5)
    assert rounds[0].left_out == {"x": "not finite", "y": "late"}
    assert weights[0][0] == pytest.approx(2.0)


def test_too_few_learners_for_masks_is_an_error():
    with pytest.raises(TooFewReplies, match="threshold"):
        trained({"a": Adds(1), "b": Adds(1)}, privacy=masks(threshold=3))


@pytest.mark.slow
async def test_weights_that_are_larger_than_a_message_come_whole():
    start = [np.zeros((1000, 700)), np.arange(5.0)]  # 5.6 MB
    learners = {"a": Judges(1), "b": Judges(3)}
    async with Node("memory://large-weights", agents=learners), Node("memory://large-weights") as node:
        federation = Federation(node, start, name="toys", enough=2)
        rounds = [done async for done in federation.rounds(3)]
    assert [each.evaluation["first"] for each in rounds] == [2.5, 5.0, 7.5]
    assert np.array_equal(federation.weights[0], np.full((1000, 700), 7.5))
    assert np.array_equal(federation.weights[1], np.arange(5.0) + 7.5)

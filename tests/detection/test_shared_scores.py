"""The limit on shared streams, and the sources of thresholds."""

import pytest

from agentbus.aggregation import Absolute, Aggregator, Summary
from agentbus.detection import Detection, DetectionConfig, Scored
from agentbus.detection._shared_scores import UNUSED_S, SharedScores
from agentbus.errors import ConfigurationError
from agentbus.testing import Simulation


def test_a_new_stream_replaces_only_an_unused_stream():
    shared, score = SharedScores(10, 2), Scored("a", 0.0, 0.5)
    for name, now in (("busy", 0), ("idle", 1), ("early", 2), ("busy", UNUSED_S), ("new", UNUSED_S + 1)):
        shared.say(name, score, now)
    shared.add("remote", [score], UNUSED_S + 2)
    assert [name for name in ("busy", "idle", "early", "new", "remote") if shared.known(name)] == ["busy", "new"]
    assert list(shared.take_untold()) == ["busy", "new"]


def test_share_warns_once_at_its_limit():
    async def scenario(sim):
        await sim.node("a", agents=[detection := Detection(DetectionConfig(score_names=1))])
        assert [detection.share(name, 0, 0.5) for name in "xxyyz"] == [None, False, None, None, None]
        assert [(each["stream"], each["limit"]) for each in sim.logs if each["level"] == "warning"] == [("y", 1)]

    Simulation().run(scenario)


def test_an_aggregator_supplies_thresholds():
    async def scenario(sim):
        await sim.node("a", agents=[aggregator := Aggregator(), detection := Detection(thresholds=aggregator)])
        aggregator.contribute("x", Summary([0.1, 0.2, 0.3], bins=Absolute(0.01)))
        aggregator.contribute("plain", 0.1)
        assert detection.share("x", 0, 0.9) is None
        await sim.sleep(10)
        assert [detection.share("x", 0, score) for score in (0.25, 0.35)] == [False, True]
        with pytest.raises(ConfigurationError, match="need bins"):
            detection.share("plain", 0, 0.5)

    Simulation().run(scenario)


@pytest.mark.parametrize("thresholds", [0.9, {"x": 0.9}, Aggregator])
def test_thresholds_without_quantiles_are_refused(thresholds):
    with pytest.raises(ConfigurationError, match="Pass the node's Aggregator"):
        Detection(thresholds=thresholds)

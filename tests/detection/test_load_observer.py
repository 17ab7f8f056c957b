"""What nodes with many agents report: those that work, a few of the others, and how many more there are."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import pytest

from agentbus import Agent, Context, Node, Peer, PeerId, on
from agentbus.detection import Detection, Watch, WatchConfig
from agentbus.detection._codec import LoadReport, from_report, to_report
from agentbus.detection._load_observer import NAMED, LoadReporter
from agentbus.detection.verdicts import Finding
from agentbus.detection.verdicts._model import Witness
from agentbus.detection.watch import Suspicion
from agentbus.detection.watch._counter_rates import measured
from agentbus.detection.watch._model import Load
from agentbus.faults import OVERLOADED
from agentbus.observability._counters import AgentStatistics, Counters
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading
from tests.counted_calls import counted_calls

CONFIG = WatchConfig()


def counts(name: str, handled: int = 0, queued: int = 0) -> AgentStatistics:
    behaviors = {"hear": Counters(received=handled + queued, handled=handled, busy_s=handled * 0.1)}
    return AgentStatistics(name=name, state="running", restarts=0, queued=queued, behaviors=behaviors)


def named(loads: Sequence[Load]) -> dict[str, tuple[float, int]]:
    assert len({load.agent for load in loads}) == len(loads)
    return {load.agent: (round(load.latency_s, 6), load.queued) for load in loads}


def test_a_report_names_who_works_and_a_few_others_and_counts_the_rest() -> None:
    node = LoadReporter(rest_s=6.0)
    node.take([counts(f"w-{number}") for number in range(1_000)], 0.0)
    node.take([counts("w-500", handled=2, queued=3)], 0.0)
    loads, resting = node.report(0.0)
    assert len(loads) == NAMED + 1
    assert named(loads)["w-500"] == (0.1, 3)
    assert list(resting.values()) == [1_000 - len(loads)]


def test_who_has_worked_is_named_until_others_have_forgotten_its_last_value() -> None:
    node = LoadReporter(rest_s=6.0)
    node.take([counts(f"w-{number}") for number in range(NAMED)], 0.0)
    node.take([counts("late", handled=1, queued=1)], 0.0)
    assert named(node.report(0.0)[0])["late"] == (0.1, 1)
    node.take([counts("late", handled=2)], 1.0)
    assert named(node.report(1.0)[0])["late"] == (0.1, 0)
    assert named(node.report(7.0)[0])["late"] == (-1.0, 0)
    loads, resting = node.report(7.5)
    assert named(loads)["late"] == (-1.0, 0)
    loads, resting = node.report(8.0)
    assert "late" not in named(loads)
    assert list(resting.values()) == [1]
    node.forget(["late"])
    assert node.report(8.5)[1] == {}


class Crowd:
    """An observer on ``here`` of a node ``far`` with 1,000 agents, of which it knows all."""

    def __init__(self) -> None:
        self.peers = tuple(Peer(id=PeerId(f"w-{number}", 7), node="far") for number in range(1_000))
        self.watch = Watch("here", self, CONFIG)
        self.far = LoadReporter(CONFIG.stale_s)
        self.far.take([counts(f"w-{number}") for number in range(1_000)], 0.0)

    def alive(self) -> Sequence[Peer]:
        return self.peers

    def get(self, name: str) -> Peer | None:
        return next((peer for peer in self.peers if peer.id.name == name), None)

    def reports(self, seconds: float, begin: float = 0.0, queued: int = 0) -> Iterator[list[Suspicion]]:
        """What follows from each report, while ``w-500`` has a queue."""
        now = begin
        while now < begin + seconds:
            self.far.take([counts("w-500", queued=queued)], now)
            sent = to_report(Witness(PeerId("detection", 7), "far"), 0.0, *self.far.report(now))
            heard = LoadReport.FromString(sent.SerializeToString())
            who, loads = from_report(heard)
            self.watch.heard(who, now)
            self.watch.rest(who.node, heard.resting, now)
            self.watch.take(measured(loads, who.node, who.id.epoch, CONFIG), now)
            yield self.watch.suspicions(now)
            now += CONFIG.report_s


def test_one_overloaded_agent_among_many_idle_agents_is_found() -> None:
    crowd = Crowd()
    *_, last = crowd.reports(5.0, queued=500)
    assert last == [Suspicion(OVERLOADED, PeerId("w-500", 7), "far", "queue")]
    assert not [found for found in crowd.reports(20.0, begin=5.0) if found]


def test_that_an_agent_rests_which_no_report_names_is_known() -> None:
    def finding(now: float, agent: str = "w-900", measure: str = "queue") -> Finding:
        return crowd.watch.finding(OVERLOADED, PeerId(agent, 7), measure, now)

    crowd = Crowd()
    list(crowd.reports(1.0))
    assert finding(1.0) is Finding.UNKNOWN  # not for long enough
    list(crowd.reports(4.0, begin=1.0))
    assert finding(5.0) is Finding.DENIED
    assert finding(5.0, measure="latency") is Finding.UNKNOWN
    assert finding(5.0, agent="nobody") is Finding.UNKNOWN
    assert finding(20.0) is Finding.UNKNOWN  # no reports any more


class Idle(Agent):
    @on(Reading)
    async def hear(self, reading: Reading, ctx: Context) -> None: ...


class Reader(Agent):
    def __init__(self, reports: list[Mapping[str, int]]) -> None:
        self.reports = reports

    @on(LoadReport, topic="all")
    async def hear(self, report: LoadReport, ctx: Context) -> None:
        self.reports.append({"named": len(report.agents), "resting": sum(report.resting.values())})


@pytest.mark.slow
def test_a_node_of_idle_agents_does_little_for_each_and_reports_all() -> None:
    async def calls(sim: Simulation, count: int) -> int:
        reports: list[Mapping[str, int]] = []
        idle = {f"idle-{number}": Idle() for number in range(count)}
        node: Node = await sim.node(f"n-{count}", agents={**idle, "detection": Detection(), "reader": Reader(reports)})
        await sim.until(lambda: len(reports) >= 3)
        with counted_calls() as counted:
            await sim.until(lambda: len(reports) >= 13)
        await node.stop()
        assert reports[-1]["named"] + reports[-1]["resting"] == count + 2
        assert reports[-1]["named"] < 2 * NAMED
        return counted.number

    async def scenario(sim: Simulation) -> None:
        few, many = await calls(sim, 100), await calls(sim, 2_100)
        assert (many - few) / 2_000 / 10 < 12  # calls for each agent and report

    Simulation(1, limit_s=1_000).run(scenario)

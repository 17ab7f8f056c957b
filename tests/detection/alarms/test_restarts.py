"""A new process does not redefine what is normal, and a restart ends no incident."""

import pytest

from agentbus import Agent, Context, every, on
from agentbus.detection import Alarms, Incident
from agentbus.membership import Membership
from agentbus.testing import Simulation

pytestmark = pytest.mark.slow


class Service(Agent):
    """Holds the level of all nodes, and receives the reports."""

    def __init__(self, level, detector):
        self.level = level
        self.detector = detector
        self.reports = []
        self.alarms = {}

    @on(Incident)
    async def note(self, incident: Incident, ctx: Context) -> None:
        self.reports.append(incident.state)

    async def start(self, sim, name):
        self.alarms[name] = Alarms()
        if self.detector:
            self.alarms[name].watch("metric", detector=self.detector)
        await sim.node(name, agents=[Membership(), self.alarms[name], Web(self.alarms[name], self)])


class Web(Agent):
    def __init__(self, alarms, service):
        self.alarms = alarms
        self.service = service

    @every(0.5)
    async def measure(self, ctx: Context) -> None:
        if self.service.level is not None:
            self.alarms.observe("metric", self.service.level * ctx.rng.gauss(1, 0.01))


async def trained(sim, names, level=50.0, detector=None):
    service = Service(level, detector)
    await sim.node("office", agents=[service])
    for name in names:
        await service.start(sim, name)
    await sim.sleep(30)
    if detector:
        service.reports.clear()  # A detector may flag the noise of its first readings.
    return service


@pytest.mark.parametrize("level", [150.0, 10.0, 0.0])
def test_a_bad_release_starts_an_incident_and_its_rollback_ends_it(level):
    async def run(sim):
        service = await trained(sim, "a")
        for old, new, service.level in (("a", "b", level), ("b", "c", 50.0)):
            assert service.reports == ["started"] * (old == "b")
            await sim.stop(old)
            await service.start(sim, new)
            await sim.sleep(15)
        assert service.reports == ["started", "ended"]

    Simulation().run(run)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("normal", "faulty", "has_witness", "detector"),
    [
        (50.0, 500.0, False, None),
        (50.0, 500.0, True, None),
        (50.0, 60.0, False, None),
        (-20.0, -5.0, True, None),
        (50.0, None, False, None),
        (50.0, 500.0, False, "default"),
        (50.0, 10.0, True, "default"),
        (50.0, 60.0, False, "best"),
    ],
)
def test_a_replacement_continues_the_incident(normal, faulty, has_witness, detector):
    async def run(sim):
        if has_witness:
            await sim.node("witness", agents=[Membership(), Alarms()])
        service = await trained(sim, "a", normal, detector)
        service.level = faulty
        await sim.sleep(20)
        await sim.stop("a")
        await sim.sleep(5)
        await service.start(sim, "b")
        await sim.sleep(35)
        assert service.reports == ["started"]
        service.level = normal
        await sim.sleep(25)
        assert service.reports == ["started", "ended"]

    Simulation().run(run)


@pytest.mark.parametrize("detector", [None, "default"])
def test_a_replacement_reports_that_the_fault_gets_much_worse(detector):
    async def run(sim):
        service = await trained(sim, "a", detector=detector)
        service.level = 60.0
        await sim.sleep(20)
        await sim.stop("a")
        await service.start(sim, "b")
        await sim.sleep(35)
        service.level = 500.0
        await sim.sleep(20)
        assert service.reports == ["started", "grown"]

    Simulation().run(run)


def test_unwatch_ends_the_incident():
    async def run(sim):
        service = await trained(sim, "a")
        service.level = 500.0
        await sim.sleep(10)
        service.level = None
        service.alarms["a"].unwatch("metric")
        await sim.sleep(10)
        assert service.reports == ["started", "ended"]

    Simulation().run(run)


@pytest.mark.parametrize(("shared", "faulty"), [(50 / 3, 50 / 15), (50.0, 10.0)], ids=["count", "duration"])
def test_more_nodes_may_share_a_count_and_still_find_an_outage(shared, faulty):
    async def run(sim):
        service = await trained(sim, "a")
        for name in "bc":
            await service.start(sim, name)
        service.level = shared
        await sim.sleep(20)
        assert service.reports == []
        service.level = faulty
        await sim.sleep(10)
        assert service.reports == ["started"]

    Simulation().run(run)

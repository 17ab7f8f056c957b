"""With ``healing=True``, a failing copy of an agent gets less work and is restarted, and healthy agents are spared."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from random import Random

import pytest

from agentbus import Agent, Context, Message, Node, PeerId, Refused, cooperative, on, rpc
from agentbus.errors import AgentBusError, NoResponders, StorageFailed
from agentbus.healing import Healing
from agentbus.healing._codec import HealingAction
from agentbus.testing import Simulation
from tests.detection.fleet import Truth
from tests.healing.uneven_workload import Alarms, agents_of, drive

pytestmark = pytest.mark.slow


class Job(Message, package="copies"):
    pass


class Shared(Message, package="copies"):
    pass


class Stored(Message, package="copies"):
    pass


class Ride(Message, package="copies"):
    pass


class Charge(Message, package="copies"):
    epoch: int
    evidence: str


class Copy(Agent):
    """Raises the error that `errors` holds for its node."""

    def __init__(self, errors: dict[str, Exception], price: float) -> None:
        self.errors, self.price = errors, price

    def work(self, ctx: Context) -> None:
        if (error := self.errors.get(ctx.node)) is not None:
            raise error.with_traceback(None)

    @rpc(Job, Job)
    async def answer(self, job: Job, ctx: Context) -> Job:
        self.work(ctx)
        return job

    @on(Shared, queue="copies")
    async def share(self, event: Shared, ctx: Context) -> None:
        self.work(ctx)

    @on(Stored, durable="copies")
    async def store(self, event: Stored, ctx: Context) -> None:
        self.work(ctx)

    @cooperative(Ride, Ride)
    async def drive(self, ride: Ride, ctx: Context) -> Ride:
        self.work(ctx)
        return ride

    @drive.cost
    def cost(self, ride: Ride) -> float:
        return self.price

    @on(Charge, topic="{node}")
    async def accuse(self, charge: Charge, ctx: Context) -> None:
        await ctx.accuse(PeerId("copy", charge.epoch), "lying", charge.evidence)


class Log(Agent):
    """Records when each action was first applied to each node."""

    def __init__(self) -> None:
        self.first: dict[tuple[str, str], float] = {}

    @on(HealingAction, topic="*.*")
    async def note(self, entry: HealingAction, ctx: Context) -> None:
        self.first.setdefault((entry.action, entry.node), ctx.now())


Send = Callable[[Node], Awaitable[object]]
SENDS: dict[str, Send] = {
    "requests": lambda node: node.request(Job(), Job, to="copy"),
    "queue group": lambda node: node.publish(Shared()),
    "durable events": lambda node: node.publish(Stored(), durable=True),
    "bids": lambda node: node.negotiate(Ride(), Ride),
}


class Fleet:
    """Nodes that run the same program, and a client. The first node has the cheapest copy."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.errors: dict[str, Exception] = {}
        self.log = Log()
        self.nodes: dict[str, Node] = {}

    async def start(self, names: Sequence[str]) -> None:
        healing = Healing(reproducers={"lying": Truth()})
        for number, name in enumerate(names):
            self.nodes[name] = await self.sim.node(name, agents=[Copy(self.errors, 1.0 + number)], healing=healing)
        self.client = await self.sim.node("client", agents=[self.log])
        await self.sim.sleep(3.0)

    @asynccontextmanager
    async def load(self, send: Send, per_s: float = 12.0) -> AsyncGenerator[None]:
        async def attempt() -> None:
            with suppress(AgentBusError):
                await send(self.client)

        async def run() -> None:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    tasks.create_task(attempt())
                    await asyncio.sleep(1 / per_s)

        task = asyncio.create_task(run())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def accuse(self, by: str, node: str, evidence: str) -> None:
        await self.client.publish(Charge(epoch=self.nodes[node].epoch, evidence=evidence), topic=by)
        await self.sim.sleep(0.5)

    def acted_on(self, action: str | None = None) -> set[str]:
        return {node for done, node in self.log.first if action in (None, done)}


def names(size: int) -> list[str]:
    return [f"n-{number}" for number in range(size)]


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("work", "size"), [*((work, 3) for work in SENDS), ("requests", 4)])
def test_a_failing_copy_is_on_probation_within_4_s_and_restarted_within_45_s(work: str, size: int) -> None:
    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        await fleet.start(names(size))
        async with fleet.load(SENDS[work]):
            await sim.sleep(5.0)
            fleet.errors["n-0"], began_s = RuntimeError("the pool is closed"), sim.now()
            await sim.until(lambda: fleet.acted_on("restart-agent"), timeout_s=45.0)
        assert fleet.log.first["probation", "n-0"] - began_s <= 4.0
        assert fleet.acted_on() == {"n-0"}

    Simulation(1).run(scenario)


def test_a_copy_whose_handlers_hang_until_the_deadline_is_restarted() -> None:
    class Hanging(Agent):
        @rpc(Job, Job)
        async def answer(self, job: Job, ctx: Context) -> Job:
            await asyncio.sleep(3600 if ctx.node == "n-0" else 0)
            return job

    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        for name in names(3):
            await sim.node(name, agents={"copy": Hanging()}, healing=True)
        await fleet.start([])
        async with fleet.load(lambda node: node.request(Job(), Job, to="copy", timeout_s=2)):
            await sim.until(lambda: fleet.acted_on("restart-agent"), timeout_s=90.0)
        assert fleet.acted_on() == {"n-0"}

    Simulation(1).run(scenario)


def test_a_copy_that_recovers_is_not_convicted_again_by_old_votes_or_values() -> None:
    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        await fleet.start(names(3))
        async with fleet.load(SENDS["requests"]):
            fleet.errors["n-0"] = StorageFailed("its disk is full")
            await sim.until(lambda: fleet.acted_on("probation"), timeout_s=4.0)
            fleet.errors.clear()
        await sim.until(lambda: fleet.acted_on("rejoin"), timeout_s=11.0)
        await sim.sleep(1.0)
        fleet.log.first.clear()
        await sim.sleep(60.0)
        assert fleet.acted_on() == set()

    Simulation(2).run(scenario)


@pytest.mark.parametrize(
    ("failing", "error"),
    [(1, Refused("sold out")), (1, NoResponders("another agent is down")), (3, RuntimeError("the database is down"))],
)
def test_refusals_and_failures_of_others_convict_nobody(failing: int, error: Exception) -> None:
    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        await fleet.start(names(3))
        fleet.errors.update(dict.fromkeys(names(failing), error))
        async with fleet.load(SENDS["requests"]):
            await sim.sleep(10.0)
        assert fleet.acted_on() == set()

    Simulation(3).run(scenario)


def test_the_retries_of_one_durable_event_convict_nobody() -> None:
    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        await fleet.start(names(3))
        for name in ("n-1", "n-2"):
            await fleet.nodes[name].remove("copy")
        fleet.errors["n-0"] = OSError("the address in this event is unreachable")
        await SENDS["durable events"](fleet.client)
        counters = fleet.nodes["n-0"].statistics
        await sim.until(lambda: counters().agents["copy"].behaviors["store"].failed > 5, timeout_s=120.0, every_s=1.0)
        await sim.sleep(1.0)
        assert fleet.acted_on() == set()

    Simulation(8).run(scenario)


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_a_failing_copy_is_found_among_64_nodes() -> None:
    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        await fleet.start(names(64))
        fleet.errors["n-0"] = RuntimeError("the pool is closed")
        async with fleet.load(SENDS["requests"], per_s=250.0):
            await sim.until(lambda: fleet.acted_on("probation"), timeout_s=4.0)
        assert fleet.acted_on() == {"n-0"}

    Simulation(4).run(scenario)


@pytest.mark.parametrize("accuser", ["n-0", "n-1"])
def test_three_nodes_convict_an_accused_agent_whichever_node_accuses(accuser: str) -> None:
    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        await fleet.start(names(3))
        await fleet.accuse(accuser, "n-0", "right")
        await sim.sleep(3.0)
        assert fleet.acted_on() == set()
        await fleet.accuse(accuser, "n-0", "wrong")
        assert fleet.acted_on("quarantine") == fleet.acted_on("restart") == {"n-0"}

    Simulation(5).run(scenario)


@pytest.mark.parametrize(("nodes", "convicted"), [("ab", set[str]()), ("abc", {"a--worker1", "a--worker2"})])
def test_the_workers_of_a_node_share_one_vote_and_count_as_one_node(nodes: str, convicted: set[str]) -> None:
    async def scenario(sim: Simulation) -> None:
        fleet = Fleet(sim)
        await fleet.start([f"{node}--worker{number}" for node in nodes for number in (1, 2)])
        await fleet.accuse("b--worker1", "a--worker1", "wrong")
        await fleet.accuse("b--worker2", "a--worker2", "wrong")
        assert fleet.acted_on("quarantine") == convicted

    Simulation(6).run(scenario)


@pytest.mark.extended
@pytest.mark.timeout(900)
def test_ten_minutes_of_uneven_load_restart_and_quarantine_nobody() -> None:
    async def scenario(sim: Simulation) -> None:
        alarms, loop = Alarms(), asyncio.get_running_loop()
        await sim.node("observer", agents=[alarms])
        nodes = [await sim.node(f"node-{number}", agents=agents_of(number), healing=True) for number in range(5)]
        await sim.sleep(3.0)

        def stalls(name: str) -> Callable[[float], None]:
            def stall(seconds: float) -> None:
                sim.freeze(name)
                loop.call_later(seconds, sim.thaw, name)

            return stall

        await asyncio.gather(*(drive(node, Random(node.name), 600.0, stalls(node.name)) for node in nodes))
        assert not {action for action, _ in alarms.actions} & {"restart", "restart-agent", "cancel", "quarantine"}

    Simulation(7, limit_s=700.0).run(scenario)

"""With ``healing=True``, a stuck handler gets the smallest remedy, and long healthy work is left alone."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from math import inf
from typing import Any

import pytest

from agentbus import Agent, Backoff, Context, Message, Node, every, on, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.errors import DeadlineExceeded
from agentbus.middleware import deadline
from agentbus.security.approvals import Approvals
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading, TargetReply
from tests.security.approvals.world import ANNA, Till

pytestmark = pytest.mark.slow
FOREVER_S = 1e6
KINDS = ["copies", "singleton", "entity"]


class Parcel(Message, package="depot"):
    number: int
    shelf: str


class Survey(Message, package="depot"):
    pass


class Depot:
    """Nodes whose handlers take the time that `takes_s` returns for an event and the nodes that have started it."""

    def __init__(self, sim: Simulation, takes_s: Callable[[int, list[str]], float]) -> None:
        self.sim, self.takes_s, self.sent = sim, takes_s, 0
        self.started: dict[int, list[str]] = {}
        self.done: set[int] = set()
        self.nodes: dict[str, Node] = {}

    async def work(self, parcel: Parcel, ctx: Context) -> None:
        self.started.setdefault(parcel.number, []).append(ctx.node)
        await asyncio.sleep(self.takes_s(parcel.number, self.started[parcel.number]))
        self.done.add(parcel.number)

    def agent(self, kind: str, **options: Any) -> Any:
        work = self.work

        class Sorter(Agent):
            @on(Parcel, durable=None if kind == "live" else "sorter", **options)
            async def sort(self, parcel: Parcel, ctx: Context) -> None:
                await work(parcel, ctx)

        if kind not in ("singleton", "entity"):
            return Sorter

        class OnlySorter(Sorter, CheckpointedAgent):
            singleton = True

            def snapshot(self) -> bytes:
                return b""

            def restore(self, state: bytes) -> None:
                pass

        class Shelf(Entity):
            state = Parcel

            @on(Parcel, key="shelf", **options)
            async def sort(self, parcel: Parcel, ctx: EntityContext[Parcel]) -> None:
                await work(parcel, ctx)

            @rpc(Parcel, Parcel, key="shelf")
            async def find(self, parcel: Parcel, ctx: EntityContext[Parcel]) -> Parcel:
                return parcel

        return OnlySorter if kind == "singleton" else Shelf

    async def start(self, agent: Callable[[], Agent], names: str = "ab") -> None:
        for name in names:
            self.nodes[name] = await self.sim.node(name, agents={"sorter": agent()}, healing=True)
        await self.sim.sleep(3)

    async def send(self, seconds: int, *, durable: bool = True, shelves: int = 1) -> None:
        if not self.sent:
            self.client = await self.sim.node("client")
        for _ in range(seconds):
            await self.client.publish(Parcel(number=self.sent, shelf=str(self.sent % shelves)), durable=durable)
            self.sent += 1
            await self.sim.sleep(1)

    @property
    def actions(self) -> list[str]:
        return [each["action"] for each in self.sim.logs if each["event"] == "healing" and "stuck/" in each["fault"]]


def hangs_once(number: int, nodes: list[str]) -> float:
    return FOREVER_S if number == 5 and len(nodes) == 1 else 0.01


def always_hangs(number: int, nodes: list[str]) -> float:
    return FOREVER_S if number == 5 else 0.01


@pytest.mark.sampled
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("names", "options"), [("ab", {"max_deliver": 1}), ("a", {"mailbox": 1})])
def test_stuck_event_is_handled_again_and_uses_no_attempt(kind: str, names: str, options: dict[str, int]) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, hangs_once)
        await depot.start(depot.agent(kind, **({} if (kind, names) == ("entity", "a") else options)), names)
        await depot.send(70)
        assert depot.done == set(range(70))
        assert depot.actions == ["cancel" if kind == "entity" else "restart-agent"]
        assert len(set(depot.started[5])) == (1 if kind == "entity" else len(names))
        assert "messages dropped" not in {each["event"] for each in sim.logs}
        if kind == "copies":
            assert {depot.started[number][0] for number in range(60, 70)} == set(names)

    Simulation(1).run(scenario)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", KINDS)
def test_long_event_is_cancelled_once_even_if_it_moves_again(kind: str) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda number, _: 100 if number == 5 else 0.01)
        await depot.start(depot.agent(kind))
        await depot.send(85)
        assert depot.actions[1:] == ["report"]
        await sim.stop(depot.started[5][-1])
        await depot.send(115)
        assert depot.done == set(range(200))
        assert len(depot.started[5]) == 3

    Simulation(2).run(scenario)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("max_deliver", [2, None])
def test_event_that_always_exceeds_a_declared_limit_becomes_a_dead_letter(kind: str, max_deliver: int | None) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, always_hangs)
        await depot.start(depot.agent(kind, stuck_after_s=3, max_deliver=max_deliver))
        await depot.send(90)
        assert depot.done == set(range(90)) - {5}
        assert len(await depot.client.dead_letters.ls()) == 1
        assert len(depot.started[5]) == (max_deliver or 5)

    Simulation(3).run(scenario)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("events", "limit_s"), [(6, None), (20, inf)])
def test_handler_is_left_alone_if_nothing_waits_or_it_has_no_limit(kind: str, events: int, limit_s: float) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, always_hangs)
        await depot.start(depot.agent(kind, stuck_after_s=limit_s), "a")
        await depot.send(events)
        await sim.sleep(60)
        assert depot.actions == []

    Simulation(4).run(scenario)


def test_copies_take_the_other_events_until_a_long_repetition_ends() -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda number, _: 120 if number == 5 else 0.01)
        await depot.start(depot.agent("copies"))
        await depot.send(150)
        assert depot.done == set(range(150)) - {5}
        await depot.send(60)
        assert {depot.started[number][0] for number in range(200, 210)} == {"a", "b"}

    Simulation(10).run(scenario)


@pytest.mark.parametrize("kind", ["copies", "singleton", "live"])
def test_first_run_that_blocks_work_is_reported_but_not_cancelled(kind: str) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda _number, _nodes: FOREVER_S)
        await depot.start(depot.agent(kind), "a")
        await depot.send(50, durable=kind != "live")
        warning = "a handler has blocked its key for 30 s" if kind == "singleton" else "a handler is stuck"
        assert [each["agent"] for each in sim.logs if each["event"] == warning] == ["sorter"]
        assert depot.actions == []

    Simulation(11).run(scenario)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("hung", "action"), [(range(8), "restart-agent"), (range(4), "cancel")])
def test_entity_gets_a_new_instance_only_if_all_its_keys_hang(hung: range, action: str) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda number, _: 100 if 8 <= number < 16 and number % 8 in hung else 0.01)
        await depot.start(depot.agent("entity", max_deliver=1), "a")
        await depot.send(160, shelves=8)
        assert set(depot.actions) == {action, "report"}
        assert depot.done == set(range(160))
        assert max(map(len, depot.started.values())) == 2

    Simulation(12).run(scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_thread_of_a_cancelled_handler_frees_its_work_slot(kind: str) -> None:
    class Threaded(Depot):
        async def work(self, parcel: Parcel, ctx: Context) -> None:
            await ctx.work(int, takes_s=FOREVER_S if parcel.number == 5 and not self.actions else 0.01)
            self.done.add(parcel.number)

    async def scenario(sim: Simulation) -> None:
        depot = Threaded(sim, hangs_once)
        await depot.start(depot.agent(kind), "a")
        await depot.send(60)
        assert depot.done == set(range(60))

    Simulation(13).run(scenario)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("kind", "takes_s"), [("singleton", 0), ("singleton", 20), ("copies", 20)])
def test_timer_that_waits_for_the_lock_of_a_stuck_handler_finishes(kind: str, takes_s: int) -> None:
    lock, ticks = asyncio.Lock(), list[str]()

    class Locking(Depot):
        async def work(self, parcel: Parcel, ctx: Context) -> None:
            async with lock:
                await super().work(parcel, ctx)

    async def scenario(sim: Simulation) -> None:
        depot = Locking(sim, hangs_once)

        class Tidy(depot.agent(kind)):
            @every(0.7)
            async def tidy(self, ctx: Context) -> None:
                ticks.append("began")
                began_s = ctx.now()
                async with lock:
                    await asyncio.sleep(takes_s if ctx.now() - began_s > 25 else 0)
                    ticks.append("ended")

        await depot.start(Tidy, "ab" if kind == "singleton" else "a")
        await depot.send(80)
        assert depot.done == set(range(80))
        assert ticks.count("began") == ticks.count("ended")

    Simulation(14).run(scenario)


def test_singleton_is_restarted_if_durable_events_wait_behind_a_stuck_live_event() -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda *_: 0.01)

        class Surveyor(depot.agent("singleton")):
            @on(Survey)
            async def survey(self, survey: Survey, ctx: Context) -> None:
                await asyncio.sleep(FOREVER_S if depot.sent > 1 else 0)

        await depot.start(Surveyor, "a")
        for seconds in (1, 1):
            await depot.send(seconds)
            await depot.client.publish(Survey())
            await sim.sleep(1)
        await depot.send(50)
        assert (depot.actions, depot.done) == (["restart-agent"], set(range(52)))

    Simulation(15).run(scenario)


@pytest.mark.parametrize(("again_s", "actions"), [(0, ["restart-agent"]), (45, ["restart-agent", "report"])])
def test_tick_that_blocks_a_singleton_is_restarted_once(again_s: float, actions: list[str]) -> None:
    durations_s = [0, 0, FOREVER_S, again_s]

    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda *_: 0.01)

        class Tidy(depot.agent("singleton")):
            @every(2)
            async def tidy(self, ctx: Context) -> None:
                await asyncio.sleep(durations_s.pop(0) if durations_s else 0)

        await depot.start(Tidy, "a")
        await depot.send(50 + int(again_s))
        assert (depot.actions, depot.done) == (actions, set(range(depot.sent)))

    Simulation(17).run(scenario)


@pytest.mark.parametrize("first", ["retried", "stuck"])
def test_work_that_waits_for_a_singleton_is_not_stuck_and_does_not_prevent_its_restart(first: str) -> None:
    def takes_s(number: int, nodes: list[str]) -> float:
        if first == "retried" and number == 5 and not is_back:
            raise ConnectionError("the database is down")
        return hangs_once(number, nodes)

    async def scenario(sim: Simulation) -> None:
        nonlocal is_back
        depot = Depot(sim, takes_s)

        class Surveyor(depot.agent("singleton", backoff=Backoff(max_s=5))):
            @on(Survey, middleware=(deadline(1),))
            async def survey(self, survey: Survey, ctx: Context) -> None:
                pass

            @every(1, stuck_after_s=5)
            async def tidy(self, ctx: Context) -> None:
                pass

        await depot.start(Surveyor, "a")
        await depot.send(7)
        await depot.client.publish(Survey())
        await depot.send(50)
        is_back = True
        await sim.sleep(10)
        stuck = [each["behavior"] for each in sim.logs if each["event"] == "a handler is stuck"]
        assert (stuck, depot.actions) == (([], []) if first == "retried" else (["sort"], ["restart-agent"]))
        assert depot.done == set(range(57))

    is_back = False
    Simulation(16).run(scenario)


def test_restart_waits_for_a_call_that_begins_during_it() -> None:
    steps: list[str] = []

    class Office(Agent):
        @rpc(Survey, Survey)
        async def decide(self, survey: Survey, ctx: Context) -> Survey:
            return await asyncio.sleep(20, survey)

    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, hangs_once)

        class Surveyor(depot.agent("copies")):
            @on(Survey)
            async def survey(self, survey: Survey, ctx: Context) -> None:
                await asyncio.sleep(2)
                if depot.actions and not steps:
                    steps.append("asked")
                    await ctx.request(survey, Survey, timeout_s=100)
                    steps.append(await asyncio.sleep(8, "finished"))

        await depot.start(Surveyor, "a")
        office = await sim.node("office", agents=[Office()])
        for _ in range(30):
            await office.publish(Survey())
        await depot.send(90)
        assert (depot.actions, steps, len(depot.done)) == (["restart-agent"], ["asked", "finished"], 90)

    Simulation(20).run(scenario)


@pytest.mark.parametrize(("takes_s", "limit_s", "action"), [(2, None, "restart-agent"), (60, 900, "cancel")])
def test_healthy_handlers_of_another_behavior_finish(takes_s: int, limit_s: int | None, action: str) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, hangs_once)

        class Surveyor(depot.agent("copies")):
            @on(Survey, concurrency=2, stuck_after_s=limit_s)
            async def survey(self, survey: Survey, ctx: Context) -> None:
                await asyncio.sleep(takes_s)

        await depot.start(Surveyor, "a")
        for _ in range(120 // takes_s):
            await depot.nodes["a"].publish(Survey())
        await depot.send(70)
        assert depot.actions == [action]
        assert depot.nodes["a"].agent_statistics("sorter").behaviors["survey"].handled == 120 // takes_s

    Simulation(15).run(scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_cancellation_that_a_library_turns_into_an_error_is_no_attempt(kind: str) -> None:
    class Converting(Depot):
        async def work(self, parcel: Parcel, ctx: Context) -> None:
            try:
                await super().work(parcel, ctx)
            except asyncio.CancelledError:
                raise RuntimeError("the query was interrupted") from None

    async def scenario(sim: Simulation) -> None:
        depot = Converting(sim, hangs_once)
        await depot.start(depot.agent(kind, max_deliver=1), "a")
        await depot.send(50)
        assert depot.done == set(range(50))

    Simulation(16).run(scenario)


def test_requests_that_expire_behind_a_stuck_key_count_as_waiting_work() -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, hangs_once)
        await depot.start(depot.agent("entity"), "a")
        await depot.send(6)
        for _ in range(6):
            with suppress(DeadlineExceeded):
                await depot.client.request(Parcel(number=0, shelf="0"), Parcel, to="sorter", timeout_s=0.5)
            await sim.sleep(10)
        assert 5 in depot.done

    Simulation(17).run(scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_rollback_that_hangs_too_restarts_no_node(kind: str) -> None:
    class RollingBack(Depot):
        async def work(self, parcel: Parcel, ctx: Context) -> None:
            try:
                await super().work(parcel, ctx)
            except asyncio.CancelledError:
                await asyncio.sleep(FOREVER_S)

    async def scenario(sim: Simulation) -> None:
        depot = RollingBack(sim, hangs_once)
        await depot.start(depot.agent(kind), "a")
        await depot.send(60)
        assert depot.done == set(range(60))
        assert "restart" not in depot.actions

    Simulation(18).run(scenario)


def test_wait_for_a_work_slot_does_not_count_against_the_limit() -> None:
    class Computing(Depot):
        async def work(self, parcel: Parcel, ctx: Context) -> None:
            await ctx.work(int, takes_s=4)
            self.done.add(parcel.number)

    async def scenario(sim: Simulation) -> None:
        depot = Computing(sim, hangs_once)
        await depot.start(depot.agent("copies", concurrency=16, stuck_after_s=8), "a")
        await depot.send(10)
        await sim.sleep(32)
        assert (depot.done, depot.actions) == (set(range(10)), [])

    Simulation(19).run(scenario)


def test_new_copy_uses_the_history_of_the_other_copies() -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda number, nodes: 15 if number == 0 else 60 if number > 30 and nodes == ["b"] else 0.01)
        await depot.start(depot.agent("copies"), "a")
        await depot.send(20)
        await depot.start(depot.agent("copies"), "b")
        await depot.send(85)
        assert any(number > 30 and depot.started[number] == ["b"] for number in depot.done)
        assert depot.actions == []

    Simulation(5).run(scenario)


def test_live_handler_gets_more_time_after_each_cancellation() -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda number, _: 50 if number in (5, 6) else 0.01)
        await depot.start(depot.agent("live"), "a")
        await depot.send(100, durable=False)
        assert depot.done == set(range(100)) - {5}

    Simulation(6).run(scenario)


@pytest.mark.parametrize(
    ("kind", "other"), [("copies", "timer"), ("copies", "stream"), ("copies", "approval"), ("singleton", "stream")]
)
def test_restart_never_cancels_a_timer_a_stream_or_a_wait_for_approval(kind: str, other: str) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, hangs_once)

        class Occupied(depot.agent(kind)):
            @every(1)
            async def tidy(self, ctx: Context) -> None:
                await asyncio.sleep(FOREVER_S if other == "timer" else 0)

            @rpc(Survey, Survey, stuck_after_s=5)
            async def survey(self, survey: Survey, ctx: Context) -> AsyncIterator[Survey]:
                yield await asyncio.sleep(FOREVER_S if other == "stream" else 0, survey)

            @on(Survey, stuck_after_s=5)
            async def ask(self, survey: Survey, ctx: Context) -> None:
                if other == "approval":
                    await asyncio.gather(ctx.request(Reading(), TargetReply, timeout_s=1000))

        await depot.start(Occupied, "a")
        office = await sim.node("office", agents=[Till(), Approvals(approvers=[ANNA.public])])
        await office.publish(Survey())
        async with office.stream(Survey(), Survey, to="sorter", timeout_s=1000):
            await depot.send(70)
        assert depot.actions == ["cancel"]
        assert 5 in depot.done

    Simulation(7).run(scenario)


@pytest.mark.parametrize("quick", [0, 4])
def test_stuck_event_is_freed_after_a_copy_has_taken_all_later_events(quick: int) -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda number, nodes: FOREVER_S if (number, nodes) == (quick, ["a"]) else 0.01)
        await depot.start(depot.agent("copies"), "a")
        await depot.send(10)
        await depot.start(depot.agent("copies"), "b")
        assert depot.done == set(range(10)) - {quick}
        await sim.until(lambda: quick in depot.done, timeout_s=60, every_s=1)
        assert depot.actions == ["restart-agent"]

    Simulation(8).run(scenario)


def test_node_restarts_if_its_agent_is_stuck_again_while_the_copies_succeed() -> None:
    async def scenario(sim: Simulation) -> None:
        depot = Depot(sim, lambda _, nodes: FOREVER_S if nodes[-1] == "a" and "restart" not in depot.actions else 0.01)
        await depot.start(depot.agent("copies"), "abc")
        await depot.send(120)
        assert depot.actions[:2] == ["restart-agent", "restart"]
        assert depot.done == set(range(120))

    Simulation(8).run(scenario)


@pytest.mark.parametrize("kind", KINDS)
def test_node_restarts_if_a_handler_ignores_its_cancellation(kind: str) -> None:
    class Stubborn(Depot):
        async def work(self, parcel: Parcel, ctx: Context) -> None:
            while parcel.number == 5 and "restart" not in self.actions:
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(FOREVER_S)
            self.done.add(parcel.number)

    async def scenario(sim: Simulation) -> None:
        depot = Stubborn(sim, always_hangs)
        await depot.start(depot.agent(kind), "a")
        await depot.send(90)
        assert depot.actions[1:] == ["restart"]
        assert depot.done == set(range(90))

    Simulation(9).run(scenario)

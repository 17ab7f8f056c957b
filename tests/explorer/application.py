"""The part of a scenario that all features share: nodes, calls, handlers that misbehave, and recovery."""

from __future__ import annotations

import asyncio
import re
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from agentbus import Agent, AgentBusError, Context, Message, Supervision, on_start, on_stop
from agentbus._concurrency._tasks import OwnedTasks
from agentbus.testing import Event, Simulation
from agentbus.testing._simulated_process import outside_processes

from .exemptions import DEAD_LETTER
from .promises import BrokenPromise, Promise

RECOVERS = Promise("lifecycle.md", "reconnects automatically")
HOOKS_ENCLOSE_HANDLERS = Promise("lifecycle.md", "`@on_stop` runs after the last message.")
STANDBY_IS_IDLE = Promise("singletons.md", "A standby counts as ready, but runs no handlers, hooks or timers.")
CALLS_END = Promise("requests.md", "A request fails early if the agent dies.")
TIMEOUT = Promise("requests.md", "With `timeout_s`, one timeout covers both the wait and the handler.")
RETRYABLE = Promise("requests.md", "`retryable`, which is true if the same call may succeed later")
STORED = Promise("events.md", "`publish` returns after the broker has stored the event.")
FIVE_ATTEMPTS = Promise("events.md", "becomes a dead letter after five attempts")

KEYS = "pqr"
WORK_S = 6.0
STALL_S = 20.0
RECOVERY_PAUSES_S = (5, 10, 20, 40, 80, 160)


class Post(Message, package="explorer"):
    """A durable event. Its topic is its id, so that the broker's log shows which events are stored."""

    id: int
    key: str


class Ask(Message, package="explorer"):
    id: int
    key: str


class Lines(Message, package="explorer"):
    lines: list[str]


class Injected(ValueError):
    """A bug in a handler."""


@dataclass(frozen=True)
class Call:
    """One call of the client, and the behavior of its handler. The defaults give a call that must succeed."""

    id: int = 0
    at_s: float = 0.0
    key: str = KEYS[0]
    variant: int = 0  # Each feature uses it to choose among its kinds of calls.
    timeout_s: float = 20.0
    takes_s: float = 0.0
    hangs_s: float = 0.0  # only in the first attempt
    cleans_s: float = 0.0  # after a cancellation
    failures: int = 0


def draw_calls(rng: Random) -> list[Call]:
    """Return bursts of calls. Each run uses only some traits, so that one trait cannot always hide another."""
    traits = {
        "timeout_s": (0.3, (1.0, 5.0, 60.0)),
        "takes_s": (0.7, (0.01, 0.1, 0.3, 1.0)),
        "hangs_s": (0.1, (6.0, 13.0)),
        "cleans_s": (0.8, (0.01, 0.4)),
        "failures": (0.15, (1, 1, 2, 9)),
    }
    traits = {name: trait for name, trait in traits.items() if rng.random() < 0.6}
    bursts = [rng.uniform(0, WORK_S - 1) for _ in range(4)]
    calls = []
    for number in range(1, rng.randint(6, 16)):
        chosen = {name: rng.choice(values) for name, (chance, values) in traits.items() if rng.random() < chance}
        calls.append(
            Call(number, rng.choice(bursts) + rng.random() ** 3, rng.choice(KEYS), rng.randrange(12), **chosen)
        )
    return calls


def label(message: Message) -> str:
    return f"{type(message).__name__} {message.id}"


class Hooked(Agent):
    """The base of each feature's agent, which records when it is open."""

    def __init__(self, app: Application) -> None:
        self.app = app

    @on_start
    async def open(self, ctx: Context) -> None:
        await asyncio.sleep(self.app.hook_s)
        self.app.open_agents.add((ctx.node, ctx.epoch))

    @on_stop
    async def close(self, ctx: Context) -> None:
        self.app.open_agents.discard((ctx.node, ctx.epoch))
        await asyncio.sleep(self.app.hook_s)


class Application(ABC):
    """One run of one feature. The simulation's seed determines its settings and calls."""

    def __init__(self, sim: Simulation, kinds: Collection[str]) -> None:
        self.sim = sim
        self.kinds = kinds
        self.only_stops = set(kinds) == {"stop"}
        self.hosts = "abc"[: sim.rng.choice((1, 2, 2, 2, 3))]
        self.hook_s = sim.rng.choice((0.0, 0.0, 0.3, 2.0))
        self.concurrency = sim.rng.choice((1, 1, 4))
        self.calls = [Call(), *draw_calls(sim.rng)]  # by id; the first is for the checks after the recovery
        # The label of a handler after which the node's next write is acknowledged only after a takeover.
        self.stall_after = ""
        if "freeze" in kinds and sim.rng.random() < 0.25:
            self.stall_after = f"{sim.rng.choice(('Ask', 'Post'))} {sim.rng.randint(1, 5)}"
        self.background = OwnedTasks()  # the calls and the stall
        self.open_agents: set[tuple[str, int]] = set()
        self.attempts = Counter[str]()
        self.published: list[str] = []
        self.stored: dict[int, tuple[str, float]] = {}  # the label and time of each event, by its sequence number
        self.broken: list[BrokenPromise] = []

    @abstractmethod
    def agent_class(self) -> type[Hooked]:
        """Return the class of the agent, which each host runs under the name ``agent``."""

    @abstractmethod
    async def send(self, call: Call) -> None:
        """Make one call from `web`, and check its result."""

    @abstractmethod
    async def check(self) -> None:
        """Check the promises that must hold once the system has recovered."""

    def other_agents(self) -> dict[str, Agent]:
        """Return the further agents of one host."""
        return {}

    async def run(self) -> None:
        sim = self.sim
        agent_class = self.agent_class()
        if sim.rng.random() < 0.3:
            agent_class.supervision = sim.rng.choice((Supervision(max_restarts=999), Supervision(then="escalate")))
        drain_s = sim.rng.choice((0.5, 5.0))
        for name in self.hosts:
            await sim.node(name, agents={"agent": agent_class(self), **self.other_agents()}, drain_s=drain_s)
        self.web = await sim.node("web")
        delay_s = sim.rng.choice((0.0, 0.002, 0.05))
        sim.link(delay_s=(delay_s / 2, delay_s))
        sim.log.listeners.append(self._record_stored)
        async with self.background as calls:
            async with self.chaos():
                for call in self.calls[1:]:
                    calls.spawn(self._make(call), str(call))
                await self.disturb()
            self.stall_after = ""
            await self._check_after_recovery(calls)

    def chaos(self):
        return self.sim.chaos(kinds=self.kinds, max_faults=6, settle_s=0)

    async def disturb(self) -> None:
        """Let the calls happen. A feature can add faults of its own here."""
        await self.sim.sleep(WORK_S)

    async def _make(self, call: Call) -> None:
        await self.sim.sleep(call.at_s)
        try:
            await self.send(call)
        except BrokenPromise as broken:
            self.broken.append(broken)
        except AgentBusError as error:
            self.expect(RETRYABLE, error.retryable or (call.failures and "Injected" in repr(error)), call, error)

    async def _check_after_recovery(self, calls: OwnedTasks) -> None:
        for pause_s in RECOVERY_PAUSES_S:
            with suppress(BrokenPromise, AgentBusError):
                await self._check_all(calls)
                break
            await self.sim.sleep(pause_s)
        else:
            await self._check_all(calls)
        if self.broken:
            raise self.broken[0]

    async def _check_all(self, calls: OwnedTasks) -> None:
        CALLS_END.check(not calls, [each.get_name() for each in calls])
        for name in self.hosts:
            node = self.sim.running(name)
            RECOVERS.check(node and not node.not_ready, name, node and node.not_ready)
            agent = node.statistics().agents["agent"]
            STANDBY_IS_IDLE.check(agent.state != "standby" or not agent.queued, name, agent.queued)
        STORED.check_once(self.events(), self.published)
        await self.check()

    def expect(self, promise: Promise, holds: object, *details: object) -> None:
        """Check a promise that no recovery can repair. The failure is raised later, so that no handler can hide it."""
        try:
            promise.check(holds, f"at {self.sim.now():.3f} s", *details)
        except BrokenPromise as broken:
            self.broken.append(broken)

    async def work(self, message: Message, ctx: Context) -> None:
        """The body of each handler, which is slow, hangs or fails as its call says."""
        call, name = self.calls[message.id], label(message)
        self.attempts[name] += 1
        attempt = self.attempts[name]
        self.sim.note(f"{ctx.node} handles {name}")
        try:
            await asyncio.sleep(call.takes_s + (call.hangs_s if attempt == 1 else 0))
        except asyncio.CancelledError:
            await asyncio.sleep(call.cleans_s)
            raise
        self.expect(HOOKS_ENCLOSE_HANDLERS, (ctx.node, ctx.epoch) in self.open_agents, ctx.node, name)
        if attempt <= call.failures:
            raise Injected("Injected")
        if name == self.stall_after and attempt == 1:
            node = ctx.node
            self.sim.at_event("store", lambda: self._stall(node), source=node)

    def _stall(self, name: str) -> None:
        async def release() -> None:
            await self.sim.sleep(STALL_S)
            node.wire.release_traffic("stall")

        if self.stall_after and (node := self.sim.running(name)):
            self.sim.log.record("note", "chaos", reason=f"the traffic of {name} stalls after a write")
            node.wire.hold_traffic("stall")
            self.background.spawn(release(), "stall", context=outside_processes())

    async def publish(self, call: Call) -> None:
        event = Post(id=call.id, key=call.key)
        await self.web.publish(event, topic=str(call.id), durable=True)
        self.published.append(label(event))

    async def request(self, call: Call) -> list[str]:
        began_s = self.sim.now()
        try:
            reply = await self.web.request(Ask(id=call.id, key=call.key), Lines, to="agent", timeout_s=call.timeout_s)
        finally:
            self.expect(TIMEOUT, self.sim.now() - began_s < call.timeout_s + 1, call)
        return list(reply.lines)

    def _record_stored(self, event: Event) -> None:
        if event.kind == "store" and (found := re.fullmatch(r"default\.log\.explorer-(\w+)\.(\d+)", event.subject)):
            self.stored.setdefault(int(event.reason), (f"{found[1]} {found[2]}", event.at_s))

    def events(self) -> list[str]:
        """Return the stored events in order, including those whose `publish` has failed."""
        return [name for name, _ in self.stored.values()]

    def call_of(self, name: str) -> Call:
        return self.calls[int(name.split()[1])]

    async def events_to_handle(self) -> list[str]:
        """Return the stored events, except for the dead letters."""
        dead = [self.stored[letter.sequence][0] for letter in await self.web.dead_letters.ls()]
        faults = 0 if self.only_stops else len(self.sim.log.find("note", source="chaos"))
        for name in dead:
            FIVE_ATTEMPTS.check(min(self.attempts[name], self.call_of(name).failures) + faults >= 5, name)
        return [name for name in self.events() if not DEAD_LETTER.applies(name in dead)]

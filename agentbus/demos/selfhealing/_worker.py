"""One agent in a process of its own: ``python -m agentbus.demos.selfhealing._worker NAME ...``, started by `crew`.

Four agents share its node: membership, detection, healing, and the scorer, which does the work. Nothing here is for the
demo's sake but `ParentPipe` and `Misbehavior`; take them out, and it is a program that survives.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import structlog

from agentbus import Agent, Node, Supervision
from agentbus.detection import Detection, WatchConfig, quorum_of
from agentbus.errors import Conflict
from agentbus.faults import FAILED, LYING, OVERLOADED, SLOW
from agentbus.healing import Action, Healer, HealingConfig, Known, Policy, Probation, Rehost, Restart, Trouble, on_fault
from agentbus.membership import Membership, local
from agentbus.observability._log_setup import configure
from agentbus.peers import StandingView
from agentbus.sharding import ShardConfig, ShardJob, ShardWorker
from agentbus.sharding import local as shards
from agentbus.transports._interface import Headers, LinkState, LinkWatcher, Stored
from agentbus.transports.nats import NatsTransport

from .._child_processes import ParentPipe
from ._scoring import Scoring, ShardModel, scores_of, unpack

FIRST_BLOCK_S, LAST_BLOCK_S, GROWTH, BREATH_S = 0.05, 0.45, 1.25, 0.02
"""A slow agent's event loop is blocked for so long at first, at last, so many times longer each time, with so much
time between. Not so long that it is taken for dead: that is another fault."""


class Misbehavior:
    """One process's: none until it is switched on, and gone when the process is.

    Attributes:
        share: of the records of its own shards that it lies about, 0 to 1.
        poison: whether its checkpoints are wrong.
        accuse: whether it takes others' work for wrong.
    """

    def __init__(self) -> None:
        self.share = 0.0
        self.poison = False
        self.accuse = False
        self._slowing: asyncio.Task[None] | None = None

    def lie(self, facts: Mapping[str, Any]) -> None:
        """Begins to lie."""
        self.poison = bool(facts["poison"])
        self.accuse = bool(facts["accuse"])
        self.share = 0.0 if self.poison else float(facts["share"])

    def slow(self) -> None:
        """Begins to be slow."""
        self._slowing = asyncio.get_running_loop().create_task(_burn(), name="slow down")

    def results(self, batch: bytes, result: bytes, own: bool) -> bytes:
        """The scores that are told. The same records are lied about each time, so that even a liar is consistent."""
        if not (own or self.accuse) or not (self.share or self.accuse):
            return result
        share = self.share if own else 1.0
        first, scores = unpack(batch).first, scores_of(result).copy()
        wrong = [_drawn(first + offset) < share for offset in range(len(scores))]
        return np.where(wrong, 1.0 - scores, scores).astype("<f8").tobytes()

    def state(self, state: ShardModel, own: bool) -> ShardModel:
        """The state that is saved."""
        if not (own and self.poison):
            return state
        leaves = np.roll(state.leaves, 1, axis=1)
        return ShardModel(state.shard, state.counted, leaves, state.last, state.masses, state.ranges)


def _drawn(record: int) -> float:
    """Uniform in [0, 1), the same for a record each time."""
    return int.from_bytes(hashlib.blake2b(record.to_bytes(8, "big"), digest_size=6).digest(), "big") / 2.0**48


async def _burn() -> None:
    """Blocks the event loop, longer and longer."""
    block_s = FIRST_BLOCK_S
    while True:
        until_s = time.perf_counter() + block_s
        while time.perf_counter() < until_s:
            pass
        block_s = min(LAST_BLOCK_S, block_s * GROWTH)
        await asyncio.sleep(BREATH_S)


class DemoPolicy(Policy):
    """By default one that is slow is given less to do. Here it begins a new life at once."""

    @on_fault(SLOW, OVERLOADED)
    def slow(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """What it has done is right: no quarantine, which would make it void."""
        return [Probation(), Restart()]

    @on_fault(FAILED)
    def failed(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """One that is taken for dead again and again is there, and too slow to answer in time: on a machine that has
        much else to do, slowness may be seen so before anybody has measured it."""
        again = known.count(FAILED)
        if again < known.config.escalate_after:
            return [Rehost()]
        return [Rehost(), Restart(reason=f"{again} times within {known.config.window_s:g} s")]


class Scorer(ShardWorker):
    """Scores telemetry.

    Args:
        job, config, standing: as in `ShardWorker`.
        scoring: the work itself.
        mischief: what the demo makes of it.
    """

    supervision = Supervision(max_restarts=0, then="escalate")  # the process ends, and whoever started it begins anew

    def __init__(
        self,
        job: ShardJob,
        *,
        config: ShardConfig,
        standing: StandingView,
        scoring: Scoring,
        mischief: Misbehavior,
    ) -> None:
        super().__init__(job, config=config, standing=standing)
        self.scoring = scoring
        self.mischief = mischief

    def begin(self, shard: int) -> ShardModel:
        """Nothing is known."""
        return self.scoring.begin(shard)

    def step(self, state: ShardModel, batch: bytes) -> bytes:
        """Scores of a batch."""
        result = self.scoring.step(state, batch)
        return self.mischief.results(batch, result, own=unpack(batch).shard in self.held)

    def snapshot(self, state: ShardModel) -> bytes:
        """The checkpoint."""
        return self.scoring.snapshot(self.mischief.state(state, own=state.shard in self.held))

    def restore(self, data: bytes) -> ShardModel:
        """From a checkpoint."""
        return self.scoring.restore(data)


LOOK_S = 0.2
"""Seconds between two looks for new input, and at who should hold what: twelve agents share two cores."""

WATCH = WatchConfig(report_s=1.0, probe_s=0.5, stale_s=12.0, latency_floor_s=0.15, ratio=5.0, persist_s=2.0)
"""More patient than the defaults: on two cores that twelve agents, three brokers and others share, everybody is late
now and then."""


class ReportingTransport(NatsTransport):
    """The wire to the brokers; tells the demo when it is lost, and of writes that the server refuses.

    Args:
        parent: the demo.
        url, options: as in `NatsTransport`.
    """

    def __init__(self, parent: ParentPipe, url: str, **options: Any) -> None:
        super().__init__(url, **options)
        self._parent = parent

    async def connect(self, *, timeout_s: float = 5.0, watcher: LinkWatcher | None = None) -> None:
        """As the transport does."""
        lost = False

        def watch(state: LinkState, why: str) -> None:
            nonlocal lost
            if state is LinkState.RECONNECTING and not lost:
                lost = True
                self._parent.tell("link", connected=False)
            elif state is LinkState.CONNECTED and lost:
                lost = False
                self._parent.tell("link", connected=True)
            if watcher is not None:
                watcher(state, why)

        await super().connect(timeout_s=timeout_s, watcher=watch)

    async def store(
        self,
        subject: str,
        body: bytes,
        *,
        message_id: str,
        headers: Headers | None = None,
        expected: int | None = None,
        among: str = "",
        ttl_s: float | None = None,
        timeout_s: float = 5.0,
    ) -> Stored:
        """As the transport does."""
        try:
            return await super().store(
                subject,
                body,
                message_id=message_id,
                headers=headers,
                expected=expected,
                among=among,
                ttl_s=ttl_s,
                timeout_s=timeout_s,
            )
        except Conflict:
            *_, kind, shard = subject.split(".")
            if kind == "out":
                self._parent.tell("refused", shard=int(shard))
            raise


def node_of(arguments: argparse.Namespace, parent: ParentPipe, agents: Mapping[str, Agent]) -> Node:
    """The node: of an identity, or of a name."""
    wire = partial(ReportingTransport, parent)
    if arguments.identity:
        from agentbus.security import Identity  # which needs the extra

        return Node(arguments.url, identity=Identity.load(arguments.identity, wire=wire), agents=agents)
    transport = wire(arguments.url, name=arguments.name)
    return Node(transport=transport, realm=arguments.realm, name=arguments.name, agents=agents)


async def host(arguments: argparse.Namespace, parent: ParentPipe) -> None:
    """Hosts the agents until SIGTERM, or until the demo is gone."""
    mischief = Misbehavior()
    job = ShardJob(name=arguments.job, shards=arguments.shards, replicas=arguments.replicas)
    healer = Healer(DemoPolicy(), config=HealingConfig.local(faulty=arguments.liars), on_restart=parent.restart)
    scorer = Scorer(
        job,
        config=replace(shards(), idle_s=LOOK_S, decide_s=LOOK_S, liars=arguments.liars),
        standing=healer,
        scoring=Scoring(arguments.channels),
        mischief=mischief,
    )
    detection = Detection(
        quorum_of(arguments.liars, watch=WATCH), reproducers={LYING: scorer}, speaks_for=arguments.name
    )
    scorer.accuse = detection.accuse
    agents = {
        "membership": Membership(local()),
        "detection": detection,
        "healer": healer,
        arguments.name: scorer,
    }

    def hear(facts: Mapping[str, Any]) -> None:
        match facts["word"]:
            case "lie":
                mischief.lie(facts)
            case "slow":
                mischief.slow()
            case _:
                pass

    async with node_of(arguments, parent, agents) as node:
        listening = asyncio.get_running_loop().create_task(parent.listen(hear), name="parent")
        parent.tell("up")
        await node.run()
        listening.cancel()


def main() -> None:
    """Runs the agent that the arguments say."""
    parser = argparse.ArgumentParser(prog="python -m agentbus.demos.selfhealing._worker", description=__doc__)
    parser.add_argument("name")
    parser.add_argument("--url", required=True)
    parser.add_argument("--realm", default="default")
    parser.add_argument("--identity", help="the file of an identity, in place of the realm")
    parser.add_argument("--job", required=True)
    parser.add_argument("--shards", type=int, required=True)
    parser.add_argument("--replicas", type=int, required=True)
    parser.add_argument("--channels", type=int, required=True, help="values of a record")
    parser.add_argument("--liars", type=int, required=True, help="how many may lie at once")
    arguments = parser.parse_args()
    configure("info", json=True)
    parent = ParentPipe(arguments.name)
    structlog.configure(processors=[parent.read_log, *structlog.get_config()["processors"]])
    try:
        import uvloop
    except ImportError:
        asyncio.run(host(arguments, parent))
    else:
        uvloop.run(host(arguments, parent))


if __name__ == "__main__":
    main()

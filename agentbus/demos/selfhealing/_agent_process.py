"""Run one agent in a child process: ``python -m agentbus.demos.selfhealing._agent_process NAME ...``.

The node hosts four agents: membership, detection, the healer, and the scorer that does the work. `ParentPipe`,
`ReportingTransport` and `Misbehavior` exist only for the demo. Without them, this is an ordinary fault-tolerant
program.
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
from agentbus._concurrency._tasks import background, spawn
from agentbus._support._storage_defaults import STORAGE_S
from agentbus.detection import Detection, WatchConfig, quorum_of
from agentbus.errors import Conflict
from agentbus.faults import FAILED, LYING, OVERLOADED, SLOW
from agentbus.healing import Action, Healer, HealingConfig, Known, Policy, Probation, Rehost, Restart, Trouble, on_fault
from agentbus.membership import Membership, local
from agentbus.observability._log_setup import configure
from agentbus.peers import StandingView
from agentbus.runtime._run_entry_point import on_best_loop
from agentbus.sharding import ShardConfig, ShardJob, ShardWorker
from agentbus.sharding import local as shards
from agentbus.transports._interface import Headers, LinkState, LinkWatcher, Stored
from agentbus.transports.nats import NatsTransport

from .._child_processes import ParentPipe
from ._scoring_workload import Scoring, ShardModel, scores_of, unpack

FIRST_BLOCK_S, LAST_BLOCK_S, GROWTH, BREATH_S = 0.05, 0.45, 1.25, 0.02
"""How a slow agent blocks its event loop: the first and the longest block, the growth factor, and the pause between
blocks. The blocks are too short for the agent to be declared dead, which would be a different fault.
"""


class Misbehavior:
    """Makes a running agent lie, corrupt its checkpoints or slow down.

    The demo switches this on from outside, the library does not know about it, and it ends when the process exits.

    Attributes:
        share: the fraction of its own shards' records that the agent falsifies, from 0 to 1.
        poison: whether its checkpoints are wrong.
        accuse: whether it reports other agents' work as wrong.
    """

    def __init__(self) -> None:
        self.share = 0.0
        self.poison = False
        self.accuse = False
        self._slowing: asyncio.Task[None] | None = None

    def lie(self, facts: Mapping[str, Any]) -> None:
        """Start to lie."""
        self.poison = bool(facts["poison"])
        self.accuse = bool(facts["accuse"])
        self.share = 0.0 if self.poison else float(facts["share"])

    def slow(self) -> None:
        """Start to block the event loop."""
        self._slowing = spawn(_burn(), "slow down")

    def results(self, batch: bytes, result: bytes, own: bool) -> bytes:
        """Return the scores to publish. The same records are falsified each time, so that a liar is consistent."""
        if not (own or self.accuse) or not (self.share or self.accuse):
            return result
        share = self.share if own else 1.0
        first, scores = unpack(batch).first, scores_of(result).copy()
        wrong = [_drawn(first + offset) < share for offset in range(len(scores))]
        return np.where(wrong, 1.0 - scores, scores).astype("<f8").tobytes()

    def state(self, state: ShardModel, own: bool) -> ShardModel:
        """Return the state to save, which is corrupted if `poison` is set."""
        if not (own and self.poison):
            return state
        leaves = np.roll(state.leaves, 1, axis=1)
        return ShardModel(state.shard, state.counted, leaves, state.last, state.masses, state.ranges)


def _drawn(record: int) -> float:
    """Return a pseudo-random number in [0, 1) that depends only on the record."""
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
    """The default healing rules with two changes. A slow agent is restarted at once, instead of getting less work."""

    @on_fault(SLOW, OVERLOADED)
    def slow(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """Restart a slow agent. Its results are correct, so there is no quarantine, which would void them."""
        return [Probation(), Restart()]

    @on_fault(FAILED)
    def failed(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """Rehost a failed agent, and restart it if it fails repeatedly.

        Such an agent is alive but too slow to answer. On a busy machine, slowness can show up in this way before it is
        measured.
        """
        again = known.count(FAILED)
        if again < known.config.escalate_after:
            return [Rehost()]
        return [Rehost(), Restart(reason=f"{again} times within {known.config.window_s:g} s")]


class Scorer(ShardWorker):
    """Scores the shards that it holds, and verifies other agents' work by repeating it.

    Args:
        job, config, standing: as in `ShardWorker`.
        scoring: computes the scores.
        mischief: falsifies them when the demo asks for it.
    """

    supervision = Supervision(max_restarts=0, then="escalate")  # The process exits, and the demo restarts it.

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
        """Return the empty state of a shard."""
        return self.scoring.begin(shard)

    def step(self, state: ShardModel, batch: bytes) -> bytes:
        """Score a batch."""
        result = self.scoring.step(state, batch)
        return self.mischief.results(batch, result, own=unpack(batch).shard in self.held)

    def snapshot(self, state: ShardModel) -> bytes:
        """Encode the state as a checkpoint."""
        return self.scoring.snapshot(self.mischief.state(state, own=state.shard in self.held))

    def restore(self, data: bytes) -> ShardModel:
        """Decode a checkpoint."""
        return self.scoring.restore(data)


LOOK_S = 0.2
"""The polling interval for new input and shard assignments, in seconds. Twelve agents may share two CPU cores."""

WATCH = WatchConfig(report_s=1.0, probe_s=0.5, stale_s=12.0, latency_floor_s=0.15, ratio=5.0, persist_s=2.0)
"""Limits that are more tolerant than the defaults, because twelve agents and three brokers on two cores are often late.
"""

SHORT_WATCH = replace(WATCH, latency_floor_s=1.0, persist_s=5.0)
SHORT_MEMBERSHIP = replace(local(), period_s=0.5, timeout_s=0.25, alpha=4.0, lag_s=0.25)
"""The deadlines of ``--short``. On a busy laptop, a healthy agent can be a second late, and must not be blamed."""


class ReportingTransport(NatsTransport):
    """A NATS transport that reports lost connections and rejected writes to the demo.

    Args:
        parent: the pipe to the demo.
        url, options: as in `NatsTransport`.
    """

    def __init__(self, parent: ParentPipe, url: str, **options: Any) -> None:
        super().__init__(url, **options)
        self._parent = parent

    async def connect(self, *, timeout_s: float = 5.0, watcher: LinkWatcher | None = None) -> None:
        """Connect, and report each loss and return of the connection."""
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
        timeout_s: float = STORAGE_S,
    ) -> Stored:
        """Store a message, and report a result that the server rejects."""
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
    """Create the node, with an identity if one is given."""
    wire = partial(ReportingTransport, parent)
    if arguments.identity:
        from agentbus.security import Identity  # Needs the extra.

        return Node(arguments.url, identity=Identity.load(arguments.identity, wire=wire), agents=agents)
    transport = wire(arguments.url, name=arguments.name)
    return Node(transport=transport, realm=arguments.realm, name=arguments.name, agents=agents)


async def host(arguments: argparse.Namespace, parent: ParentPipe) -> None:
    """Hosts the agents until SIGTERM, or until the demo is gone."""
    mischief = Misbehavior()
    job = ShardJob(name=arguments.job, shards=arguments.shards, replicas=arguments.replicas)

    def request_process(agent: str, node: str, reason: str) -> None:
        parent.tell("rehost", node=node)

    healer = Healer(
        DemoPolicy(),
        config=HealingConfig.local(faulty=arguments.liars),
        on_restart=parent.restart,
        on_rehost=request_process if arguments.short else None,
    )
    scorer = Scorer(
        job,
        config=replace(shards(), idle_s=LOOK_S, decide_s=LOOK_S, liars=arguments.liars),
        standing=healer,
        scoring=Scoring(arguments.channels),
        mischief=mischief,
    )
    detection = Detection(
        quorum_of(arguments.liars, watch=SHORT_WATCH if arguments.short else WATCH),
        reproducers={LYING: scorer},
        speaks_for=arguments.name,
    )
    scorer.accuse = detection.accuse
    agents = {
        "membership": Membership(SHORT_MEMBERSHIP if arguments.short else local()),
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

    async with node_of(arguments, parent, agents) as node, background(parent.listen(hear), "parent"):
        parent.tell("up")
        await node.run()


def main() -> None:
    """Parse the arguments, and run the agent."""
    parser = argparse.ArgumentParser(prog="python -m agentbus.demos.selfhealing._agent_process", description=__doc__)
    parser.add_argument("name")
    parser.add_argument("--url", required=True)
    parser.add_argument("--realm", default="default")
    parser.add_argument("--identity", help="identity file, instead of --realm")
    parser.add_argument("--job", required=True)
    parser.add_argument("--shards", type=int, required=True)
    parser.add_argument("--replicas", type=int, required=True)
    parser.add_argument("--channels", type=int, required=True, help="number of values in a record")
    parser.add_argument("--liars", type=int, required=True, help="how many may lie at once")
    parser.add_argument("--short", action="store_true", help="use longer deadlines, and request restarts")
    arguments = parser.parse_args()
    configure("info", json=True)
    parent = ParentPipe(arguments.name)
    structlog.configure(processors=[parent.read_log, *structlog.get_config()["processors"]])
    on_best_loop(host(arguments, parent))


if __name__ == "__main__":
    main()

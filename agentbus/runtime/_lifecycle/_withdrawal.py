"""Takes work away from this node's agents according to their standings.

The broker chooses the receiver of a request, of an event in a queue group and of a durable event, and it knows nothing
about standings. The agent's own node must therefore unsubscribe the agent:

* A quarantined agent is always unsubscribed.
* An agent of weight w is subscribed for the fraction w of the time, if an agent of higher weight can do the same work.

Subscriptions end by draining, so no message is lost. A malicious node can ignore all of this.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from contextvars import Context

from ..._concurrency._tasks import cancel_and_wait, spawn
from ..._support._peer_roles import groups_of
from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...peers import Peer, PeerId
from .._node_tasks import NodeTasks
from ._agent_runner import AgentRunner
from ._dispatcher import WorkKind

CYCLE_S = 1.0
"""An agent of weight w is subscribed during the first w of each period of this many seconds."""
STEP_S = 0.05


class Withdrawal:
    """Applies `Bus.standings` to the subscriptions of one node's agents: ``bus.shared(Withdrawal)``.

    Attributes:
        runners: the node's agents, by name.
        unfit: whether the node cannot serve, so that all its agents are unsubscribed. Call `start` after setting it.
    """

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self.runners: Mapping[str, AgentRunner] = {}
        self._paused_until_s: dict[str, float] = {}
        self.unfit = False
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Apply the standings until all agents of this node have their full weight again."""
        if self._task is None or self._task.done():
            failed = self._bus.shared(NodeTasks).failed
            self._task = spawn(self._run(), "withdrawal", context=Context(), on_failure=failed)

    async def hand_over(self, runner: AgentRunner, for_s: float) -> None:
        """Leave an agent's durable events to its copies for some time, if it has copies. Raises `NotConnected`."""
        if runner.fencing_token is not None or WorkKind.GROUPS not in self._replaceable_above(runner, 0.0):
            return
        self._paused_until_s[runner.name] = self._bus.loop.time() + for_s
        self.start()
        await asyncio.sleep(2 * STEP_S)
        await self._bus.transport.flush()  # The broker would otherwise deliver the events to this node again.
        for worker in runner.durable_workers:
            worker.return_waiting()

    async def aclose(self) -> None:
        """Stop applying the standings."""
        await cancel_and_wait(self._task)

    async def _run(self) -> None:
        withdrawn: set[str] = set()
        while not self._bus.closed:
            now = self._bus.loop.time()
            paused = self._paused_until_s = {name: end for name, end in self._paused_until_s.items() if end > now}
            withdrawn.update(paused)
            for name, runner in list(self.runners.items()):
                weight = self._weight(PeerId(name, self._bus.epoch))
                if runner.agent.__agentbus_service__ or (weight >= 1 and name not in withdrawn and not self.unfit):
                    continue
                withdrawn.add(name)
                with suppress(AgentBusError):  # The broker is unavailable, and the next step tries again.
                    work = self._work_of(runner, weight)
                    await runner.accept(work & ~WorkKind.GROUPS if name in paused else work, quarantined=weight <= 0)
                    restored = weight >= 1 and work == WorkKind.ALL
                    if restored and name not in paused and runner.state not in ("restarting", "starting"):
                        withdrawn.remove(name)
            withdrawn &= self.runners.keys()
            if not withdrawn:
                return
            await asyncio.sleep(STEP_S)

    def _weight(self, peer: PeerId) -> float:
        return 1.0 if self._bus.standings is None else self._bus.standings.weight(peer)

    def _work_of(self, runner: AgentRunner, weight: float) -> WorkKind:
        """Return the kinds of work that an agent should receive now."""
        if weight <= 0 or self.unfit:
            return WorkKind(0)
        if self._bus.loop.time() % CYCLE_S < weight * CYCLE_S:
            return WorkKind.ALL
        return WorkKind.ALL & ~self._replaceable_above(runner, weight)

    def _replaceable_above(self, runner: AgentRunner, weight: float) -> WorkKind:
        """Return the kinds of an agent's work that other agents with more than this weight can do."""
        peers = runner.peers.alive()
        me = next((peer for peer in peers if peer.id == PeerId(runner.name, self._bus.epoch)), None)
        if me is None:
            return WorkKind(0)
        return _replaceable(me, [peer for peer in peers if peer is not me and self._weight(peer.id) > weight])


def _replaceable(me: Peer, better: Sequence[Peer]) -> WorkKind:
    """Return the kinds of an agent's work that the `better` agents can do in its place."""
    work = WorkKind(0)
    if any(peer.id.name == me.id.name for peer in better):
        work |= WorkKind.NAMED
    if set(me.answers) <= {name for peer in better for name in peer.answers}:
        work |= WorkKind.UNDIRECTED
    if set(groups_of(me)) <= {name for peer in better for name in groups_of(peer)}:
        work |= WorkKind.GROUPS
    return work

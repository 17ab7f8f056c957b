"""The `Healer` agent, which runs on every node and decides how to respond to faults.

A healer accepts `Fault` events only from its own node. Reports from other nodes count if f + 1 of them agree.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar

from agentbus._concurrency._backoff import backoff_s

from .._concurrency._tasks import OwnedTasks, cancel_and_wait, spawn
from .._lowlevel import HealingHooks, Withdrawal, bus_of, full_name, is_from_node, is_from_own_node, node_local, site_of
from .._lowlevel.storage import DurableStreams, extensions_of, last_confirmed
from .._support._peer_roles import fails_over, is_service
from .._support._storage_defaults import HUB
from .._support._subjects import Subjects, check_name, node_of
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_start, on_stop, rpc
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import AgentBusError, PayloadTooLarge
from ..faults import FAILED, PEER_EVENT_KIND_LEFT, Fault, PeerEvent
from ..peers import Electorate, Peer, PeerId, Standing
from ..transports._interface import StreamLimits
from ._codec import (
    HealingAction,
    PlanReply,
    PlanRequest,
    RehostRequest,
    RestartRequest,
    Standings,
    StandingsRequest,
    StandingTold,
    from_belief,
    from_fault,
    to_action,
    to_belief,
    to_rehost,
    to_restart,
)
from ._config import HealingConfig
from ._effector_interface import Effector, OnRehost, OnRestart
from ._fault_knowledge import Knowledge
from ._machine import REQUESTED, TRUSTED, HealingMachine
from ._model import (
    Announced,
    Arrived,
    Belief,
    CallRoll,
    Counted,
    Effect,
    Event,
    Gone,
    Left,
    Life,
    Log,
    Perform,
    Performed,
    Record,
    Restart,
    Tell,
    Tick,
    Told,
    Trouble,
)
from ._policy import Policy, check_policy
from ._restart_requests import RestartRequestHandler

WAITING = 1024
"""The maximum number of buffered log entries. Beyond it, the oldest are dropped and counted."""
FIRST_RETRY_S = 0.5
LAST_RETRY_S = 10.0


class HealingLogBuffer:
    """A bounded queue of healing log entries, with backoff while the stream is unavailable."""

    def __init__(self) -> None:
        self._waiting: deque[HealingAction] = deque()
        self._failures = 0
        self._next_s = 0.0
        self.dropped = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, action: HealingAction) -> None:
        """Append an entry."""
        if len(self._waiting) >= WAITING:
            self._waiting.popleft()
            self.dropped += 1
        self._waiting.append(action)

    def first(self, now: float) -> HealingAction | None:
        """Return the entry to store now, or None."""
        return self._waiting[0] if self._waiting and now >= self._next_s else None

    def stored(self, action: HealingAction) -> None:
        """Remove an entry that has been stored."""
        self._failures = 0
        if self._waiting and self._waiting[0] is action:
            self._waiting.popleft()

    def failed(self, now: float) -> None:
        """Delay the next attempt after a failed write."""
        self._next_s = now + backoff_s(self._failures, FIRST_RETRY_S, LAST_RETRY_S)
        self._failures += 1


TICK_S = 0.1
"""Seconds between two checks of the deadlines and the live nodes."""
STORE_S = 2.0
"""The timeout for storing a log entry, in seconds."""
PULL_S = 1.0
"""Seconds between a new node's requests for standings."""
NEWCOMER_PULLS = 10
"""How many times a new node asks all other nodes."""
MAX_TOLD = 256
"""The maximum number of standings in one reply."""
EVERYBODY = "everybody"
"""The topic for requests to all healers. A node with this name would receive them twice, which is harmless."""
MAX_EFFECTS = 64
"""The maximum number of concurrent restarts and re-hostings."""
MAX_GONE = 256
"""The number of ended nodes whose agents are remembered."""
ANSWERS_S = 0.02
"""Seconds between two checks of the answers to a roll call."""


async def _can_store(ctx: Context, timeout_s: float) -> bool:
    """Return whether this node reaches its only server, or else a majority of the servers that store a stream."""
    with suppress(AgentBusError, TimeoutError):
        async with asyncio.timeout(timeout_s):
            if extensions_of(ctx.transport).clustered:
                streams = DurableStreams(ctx.transport, Subjects(ctx.realm), StreamLimits())
                await streams.ensure_seen()
                await last_confirmed(ctx.transport, streams.seen, f"{ctx.realm}.seen.{bus_of(ctx).node}.none")
            else:  # A single server cannot be on both sides of a partition, and needs no JetStream to show it.
                await ctx.transport.flush(timeout_s=timeout_s)
            return True
    return False


class Healer(Agent):
    """Responds to faults with actions such as quarantine, restart and re-hosting, as the rules of a `Policy` direct.

    A healer implements `StandingView`, and keeps its standings if a handler raises. Give all nodes the same policy and
    config. See docs/guides/healing-rules.md.

    It accepts `Fault` events only from its own node, which reports its observations or a quorum's verdict. A restart of
    an agent by its supervision does not change the agent's standing. An agent starts on probation if its node has
    restarted after recent faults, or returns after it was declared failed. If more nodes fail within
    `HealingConfig.restart_s` than may be out of service at once, the healer assumes a network outage. Nodes that then
    return without having restarted are not put on probation.

    A request calls `on_restart` or `on_rehost` only if this node has found the fault too, or f + 1 other healers report
    the standing. `on_restart` is also called when supervision gives up on a local agent.

    Each action is published as an `agentbus.wire.v1.healing_pb2.HealingAction`, live with the topic
    ``{action}.{node}``, and durably with ``{node}``, the healer's node. While the stream is unavailable, the newest
    1,024 entries are buffered.

    Unlike with ``healing=True``, the defaults assume three faulty nodes and restart slow agents, and `Detection`
    tolerates less uneven load. Of two nodes with the same epoch, a healer acts only on the first that it saw.

    Args:
        policy: the rules, by default `Policy()`.
        effector: restarts and re-hosts agents. By default, a request makes the target node call its `on_restart` or
            `on_rehost`.
        on_restart: called as ``on_restart(agent, reason)`` when this node must restart. Without it, such requests are
            refused.
        on_rehost: called as ``on_rehost(agent, node, reason)`` for each agent that this node must take over, except
            singletons and the healing services. For a node with only those services, it is called once, with an empty
            name. Without it, such requests are ignored. Sharded jobs move automatically.
        load: returns a named node's load, or None if unknown, for ``Rehost(by="load")``.
        electorate: the nodes that may vote, by default the realm's voters, or all live nodes without identities.
    """

    __agentbus_singleton__ = "each copy would repeat every action"
    __agentbus_service__ = True
    # The healer keeps running after a failure, because a new instance would forget the standings.
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(
        self,
        policy: Policy | None = None,
        *,
        config: HealingConfig | None = None,
        effector: Effector | None = None,
        on_restart: OnRestart | None = None,
        on_rehost: OnRehost | None = None,
        load: Callable[[str], float | None] = lambda node: None,
        electorate: Electorate | None = None,
    ) -> None:
        check_policy(policy, "Healer")
        self._policy = policy or Policy()
        self.config = config or HealingConfig()
        self.effector = effector
        self.on_restart = on_restart
        self.on_rehost = on_rehost
        self._load = load
        self._electorate = electorate
        self._knowledge = Knowledge(self.config)
        self._machine = HealingMachine("", self._policy, self._knowledge, load)
        self._journal = HealingLogBuffer()
        self._storing: asyncio.Task[None] | None = None
        self._tasks = OwnedTasks()
        self._hosting = RestartRequestHandler(self, self._agents_to_rehost)
        self._answered: set[str] = set()
        self._roll_calls: list[set[str]] = []  # the answers to each roll call in progress
        self._peers: Sequence[Peer] = ()
        self._agents: dict[tuple[str, int], list[Peer]] = {}  # the last known agents of each run of a node
        self._pulls = 0
        self._next_pull_s = 0.0

    # -- queries ---------------------------------------------------------------------------------------------------

    def standing(self, peer: PeerId) -> Standing:
        """Return an agent's standing. An unknown agent is `TRUSTED`."""
        return self._knowledge.standing(peer)

    def weight(self, peer: PeerId) -> float:
        """Return how much work the agent should get, from 0 (none) to 1 (its full share)."""
        return self._knowledge.weight(peer)

    def beliefs(self) -> list[Belief]:
        """Return the standings of all agents with reduced trust or weight."""
        return list(self._knowledge.beliefs())

    # -- lifecycle -------------------------------------------------------------------------------------------------

    @on_start
    async def _begin(self, ctx: Context) -> None:
        self._electorate = self._electorate or ctx.electorate
        self._knowledge.site = self._knowledge.sites[ctx.node] = site_of(ctx.transport)
        self._knowledge.at_hub = self._knowledge.site == HUB
        self._machine = HealingMachine(ctx.node, self._policy, self._knowledge, self._load)
        bus_of(ctx).standings = self
        node_local(ctx, HealingHooks).given_up = partial(self._given_up, ctx)
        await self._look(ctx)

    @on_stop
    async def _end(self, ctx: Context) -> None:
        if bus_of(ctx).standings is self:
            bus_of(ctx).standings = node_local(ctx, HealingHooks).given_up = None
        await cancel_and_wait(*self._tasks, self._storing)

    @every(TICK_S)
    async def _tick(self, ctx: Context) -> None:
        await self._look(ctx)
        due = self._machine.next_deadline()
        if due is not None and due <= ctx.now():
            await self._step(Tick(), ctx)
        await self._hosting.look(ctx)
        self._store_soon(ctx)

    # -- monitor ---------------------------------------------------------------------------------------------------

    @on(Fault, topic="{node}")
    async def _hear_fault(self, fault: Fault, ctx: Context) -> None:
        if not is_from_own_node(ctx):
            ctx.log.warning("ignored a fault that was reported by another node", sender=ctx.sender, kind=fault.kind)
            return
        await self._look(ctx)
        trouble = from_fault(fault)
        if not trouble.life.epoch:  # A fault without an epoch refers to the current epoch.
            trouble = replace(trouble, life=replace(trouble.life, epoch=self._knowledge.alive.get(fault.node, 0)))
        if not self._knowledge.is_copied(trouble.life.node, trouble.life.epoch):
            await self._step(trouble, ctx)

    @on(PeerEvent, topic="{node}")
    async def _hear_peer(self, event: PeerEvent, ctx: Context) -> None:
        await self._look(ctx)
        if event.kind == PEER_EVENT_KIND_LEFT and is_from_own_node(ctx):
            await self._step(Left(node=event.node, epoch=event.epoch), ctx)

    async def _look(self, ctx: Context) -> None:
        """Feed the nodes that have joined or left since the previous check into the state machine."""
        peers = ctx.peers.alive()
        if peers is self._peers and isinstance(peers, tuple):  # A view returns the same tuple until a peer changes.
            return
        self._peers, there = peers, {ctx.node: ctx.epoch}
        for peer in peers:
            there[peer.node] = max(peer.id.epoch, there.get(peer.node, 0))
            if peer.node != ctx.node:
                self._knowledge.sites[peer.node] = peer.site
        self._remember_agents(peers)
        known = dict(self._knowledge.alive)
        if there == known:
            return
        for node, epoch in known.items():
            if node not in there:
                await self._step(Gone(node=node, epoch=epoch), ctx)
        for node, epoch in there.items():
            if known.get(node) != epoch and not self._knowledge.is_copied(node, epoch):
                await self._step(Arrived(node=node, epoch=epoch), ctx)

    def _remember_agents(self, peers: Sequence[Peer]) -> None:
        agents: dict[tuple[str, int], list[Peer]] = {}
        for peer in peers:
            agents.setdefault((peer.node, peer.id.epoch), []).append(peer)
        gone = [(run, known) for run, known in self._agents.items() if run not in agents]
        self._agents = dict(gone[-MAX_GONE:]) | agents

    def _agents_to_rehost(self, life: Life) -> list[str]:
        """Return the name of each agent that needs a new host after a fault. An empty name stands for the node."""
        known = [peer for peer in self._agents.get((life.node, life.epoch), ()) if not is_service(peer)]
        if life.agent:
            return [] if any(peer.id == life.peer and fails_over(peer) for peer in known) else [life.agent]
        return [peer.id.name for peer in known if not fails_over(peer)] if known else [""]

    def _given_up(self, ctx: Context, agent: str, reason: str) -> bool:
        """Restart this node for an agent that supervision has given up. Return False if this healer cannot."""
        if self.on_restart is None or self.config.dry_run:
            return False
        trouble = Trouble(kind=FAILED, life=Life(agent, ctx.node, ctx.epoch), reason=reason)
        self._start(f"restart {trouble.life}", self._hosting.restart_now(trouble, ctx), ctx)
        return True

    # -- shared knowledge ------------------------------------------------------------------------------------------

    @on(StandingTold)
    async def _hear_standing(self, report: StandingTold, ctx: Context) -> None:
        if self._is_from(ctx, report.by, report.by_epoch):
            await self._believe([from_belief(report.standing, ctx.now(), self.config.probation_max_s)], report.by, ctx)

    async def _believe(self, beliefs: list[Belief | None], by: str, ctx: Context) -> None:
        if self._electorate is not None and not self._electorate.votes(node_of(by), ctx.sender_key or None):
            return
        for belief in beliefs:
            if belief is not None and not self._knowledge.is_copied(belief.life.node, belief.life.epoch):
                await self._step(Told(belief=belief, by=by), ctx)

    @on(StandingsRequest, topic="{node}")
    async def _asked_alone(self, request: StandingsRequest, ctx: Context) -> None:
        await self._tell_standings(request, ctx)

    @on(StandingsRequest, topic=EVERYBODY)
    async def _asked_with_all(self, request: StandingsRequest, ctx: Context) -> None:
        await self._tell_standings(request, ctx)

    async def _tell_standings(self, request: StandingsRequest, ctx: Context) -> None:
        if request.by == ctx.node:
            return
        standings = [to_belief(belief, ctx.now()) for belief in self._knowledge.beliefs()]
        answer = Standings(standings=standings[-MAX_TOLD:], by=ctx.node, by_epoch=ctx.epoch)
        with suppress(AgentBusError):
            await ctx.publish(answer, topic=check_name(request.by, "node"))

    @on(Standings, topic="{node}")
    async def _hear_standings(self, answer: Standings, ctx: Context) -> None:
        # A new or restarted healer asks all nodes for their standings. It adopts a standing that f + 1 nodes report,
        # and counts only live nodes without a quarantined agent.
        await self._look(ctx)
        is_current = answer.by_epoch >= self._knowledge.epochs.get(answer.by, 0)
        if is_current and is_from_node(ctx, answer.by, answer.by_epoch):
            for answered in self._roll_calls:
                answered.add(answer.by)
        if not self._is_from(ctx, answer.by, answer.by_epoch):
            return
        if len(self._answered) < self.config.voices():
            self._answered.add(node_of(answer.by))
        longest_s = self.config.probation_max_s
        await self._believe([from_belief(one, ctx.now(), longest_s) for one in answer.standings], answer.by, ctx)

    @every(PULL_S, jitter=0.2, immediately=True)
    async def _pull(self, ctx: Context) -> None:
        """Request standings. A new node asks all nodes until enough have replied, and later a random node."""
        if ctx.now() < self._next_pull_s:
            return
        asked = StandingsRequest(by=ctx.node, by_epoch=ctx.epoch)
        newcomer = self._pulls < NEWCOMER_PULLS and len(self._answered) < self.config.voices()
        others = sorted(set(self._knowledge.alive) - {ctx.node})
        with suppress(AgentBusError):
            if newcomer:
                self._pulls += 1
                await ctx.publish(asked, topic=EVERYBODY)
            elif others:
                await ctx.publish(asked, topic=ctx.rng.choice(others))
        if not newcomer:
            self._next_pull_s = ctx.now() + self.config.pull_s

    # -- execute ---------------------------------------------------------------------------------------------------

    async def _step(self, event: Event, ctx: Context) -> None:
        effects = self._machine.handle(event, ctx.now())
        if self._knowledge.doubts(ctx.epoch):
            node_local(ctx, Withdrawal).start()
        for effect in effects:
            await self._do(effect, ctx)

    async def _do(self, effect: Effect, ctx: Context) -> None:
        match effect:
            case Log():
                if effect.warning:
                    ctx.log.warning(effect.warning)
                await self.write(effect.record, ctx)
                if effect.record.outcome == TRUSTED and (trusted := node_local(ctx, HealingHooks).trusted):
                    await trusted(effect.record.trouble.life.peer)
            case Tell():
                with suppress(AgentBusError):
                    standing = to_belief(effect.belief, ctx.now())
                    await ctx.publish(StandingTold(standing=standing, by=ctx.node, by_epoch=ctx.epoch))
            case Perform():
                self._start(f"{effect.action.name} {effect.trouble.life}", self._perform(effect, ctx), ctx)
            case CallRoll():
                self._start("roll call", self._call_roll(effect.move, ctx), ctx)

    def _start(self, what: str, work: Coroutine[Any, Any, None], ctx: Context) -> None:
        name = f"healing: {what}"
        if len(self._tasks) >= MAX_EFFECTS:  # The action will be retried.
            ctx.log.warning("too many healing actions are running", dropped=name)
            work.close()
            return
        self._tasks.spawn(work, name)

    async def _call_roll(self, move: Perform | None, ctx: Context) -> None:
        """Ask all healers for their standings, and count the answers within `turn_s`."""
        answered, refusal, until_s = {ctx.node}, self._machine.fleet.refusal, ctx.now() + self.config.turn_s
        healers = {peer.node for peer in ctx.peers.alive() if full_name(PlanRequest) in peer.answers}
        others = frozenset(self._knowledge.local_nodes() - healers)
        self._roll_calls.append(answered)
        try:
            with suppress(AgentBusError):
                asked = StandingsRequest(by=ctx.node, by_epoch=ctx.epoch)
                await ctx.publish(asked, topic=EVERYBODY, timeout_s=self.config.turn_s)
            while True:
                await asyncio.sleep(ANSWERS_S)
                count = Counted(move=move, answered=frozenset(answered), without_healer=others)
                awaited = healers & self._knowledge.local_nodes() - answered
                decided = not refusal(count) and (move is None or move.target not in awaited)
                if decided or not awaited or ctx.now() >= until_s:
                    break
        finally:
            self._roll_calls = [one for one in self._roll_calls if one is not answered]
        if refusal(count) and not refusal(replace(count, can_store=True)):
            count = replace(count, can_store=await _can_store(ctx, self.config.effect_s))
        await self._step(count, ctx)

    async def _perform(self, perform: Perform, ctx: Context) -> None:
        outcome = REQUESTED
        try:
            async with asyncio.timeout(self.config.effect_s):
                await self._reach(perform, ctx)
        except Exception as error:  # An error in the application's effector must not stop healing.
            outcome = f"failed: {type(error).__name__}: {error}"
        await self._step(Performed(perform=perform, outcome=outcome), ctx)

    async def _reach(self, perform: Perform, ctx: Context) -> None:
        life, reason = perform.trouble.life, perform.trouble.reason
        restarts = isinstance(perform.action, Restart)
        if self.effector is not None and restarts:
            await self.effector.restart(life.agent, life.node, life.epoch, reason)
        elif self.effector is not None:
            await self.effector.rehost(life.agent, life.node, life.epoch, perform.target, reason)
        elif restarts:
            await ctx.publish(to_restart(perform, ctx.node, ctx.epoch), topic=life.node)
        elif perform.target:
            await ctx.publish(to_rehost(perform, ctx.node, ctx.epoch), topic=perform.target)

    async def write(self, record: Record, ctx: Context) -> None:
        """Publish an entry of the healing log, and queue it for durable storage."""
        action = to_action(record, ctx.node, ctx.epoch)
        self._journal.add(action)
        self._store_soon(ctx)
        ctx.log.info("healing", fault=action.fault, action=action.action, outcome=action.outcome, reason=action.reason)
        with suppress(AgentBusError):
            await ctx.publish(action, topic=f"{action.action}.{ctx.node}")

    def _store_soon(self, ctx: Context) -> None:
        if self._journal.first(ctx.now()) is not None and (self._storing is None or self._storing.done()):
            self._storing = spawn(self._store(ctx), "healing: store the log")

    async def _store(self, ctx: Context) -> None:
        while (action := self._journal.first(ctx.now())) is not None:
            try:
                await ctx.publish(action, topic=ctx.node, durable=True, timeout_s=STORE_S)
            except PayloadTooLarge:
                self._journal.stored(action)
                ctx.log.warning("a healing log entry is too large to be stored", fault=action.fault[:100])
            except AgentBusError as error:
                self._journal.failed(ctx.now())
                ctx.log.debug("the healing log cannot be stored yet", waiting=len(self._journal), error=str(error))
            else:
                self._journal.stored(action)

    @on(HealingAction, topic="restart.*")
    async def _hear_restart(self, action: HealingAction, ctx: Context) -> None:
        await self._hear_announcement(action, ctx)

    @on(HealingAction, topic="rehost.*")
    async def _hear_rehost(self, action: HealingAction, ctx: Context) -> None:
        await self._hear_announcement(action, ctx)

    async def _hear_announcement(self, action: HealingAction, ctx: Context) -> None:
        requested = action.outcome == REQUESTED and action.by not in (ctx.node, action.node)
        if requested and self._is_from(ctx, action.by, action.by_epoch):
            await self._step(Announced(fault=action.fault, action=action.action, by=action.by, node=action.node), ctx)

    # -- requests from other nodes ---------------------------------------------------------------------------------

    @on(RestartRequest, topic="{node}")
    async def _restart_here(self, request: RestartRequest, ctx: Context) -> None:
        if is_from_node(ctx, request.by, request.by_epoch) and self._knowledge.is_local(request.by):
            await self._hosting.restart(request, ctx)

    @on(RehostRequest, topic="{node}")
    async def _rehost_here(self, request: RehostRequest, ctx: Context) -> None:
        if is_from_node(ctx, request.by, request.by_epoch) and self._knowledge.is_local(request.node):
            await self._hosting.rehost(request, ctx)

    def agrees(self, life: Life, ctx: Context) -> bool:
        """Return whether this node knows of a fault of the agent `life`, or of its node."""
        # The witnesses that a request names are ignored, because the sender could have invented them.
        return self._machine.agrees(life, ctx.now())

    def is_peer(self, node: str, epoch: int, ctx: Context) -> bool:
        """Return whether `node` is alive, has the given `epoch`, and is not quarantined."""
        if not epoch or node == ctx.node:
            return epoch == ctx.epoch
        return self._knowledge.alive.get(node) == epoch and node not in self._knowledge.quarantined_nodes()

    @rpc(PlanRequest, PlanReply, unsigned="allow")  # `agentbus heal` sends plain protobuf.
    async def preview(self, request: PlanRequest, ctx: Context) -> PlanReply:
        """Return the actions that such a fault would cause now. Nothing changes."""
        await self._look(ctx)
        node, epoch = request.node, request.epoch
        peer = ctx.peers.get(request.agent) if request.agent and not node else None
        if peer is not None:
            node, epoch = peer.node, epoch or peer.id.epoch
        life = Life(request.agent, node, epoch or self._knowledge.alive.get(node, 0))
        records = self._machine.preview(Trouble(kind=request.kind, life=life, reason="asked for"), ctx.now())
        return PlanReply(actions=[to_action(record, ctx.node, ctx.epoch) for record in records], by=ctx.node)

    def _is_from(self, ctx: Context, by: str, by_epoch: int) -> bool:
        """Return whether the sender is a live, unquarantined node with that name and epoch."""
        return is_from_node(ctx, by, by_epoch) and self.is_peer(by, by_epoch, ctx)

"""The `Detection` agent, which runs on every node. It accuses agents, checks accusations, and votes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import ClassVar

from .._lowlevel import HealingHooks, is_from_node, is_from_own_node, node_local
from .._support._reproducers import check_reproducers
from .._support._subjects import node_of
from .._support._validation import number
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_start, on_stop
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import AgentBusError, ConfigurationError, NotConnected
from ..faults import ERRING, LEFT_OUT, OVERLOADED, SILENT, SLOW, Fault
from ..peers import Electorate, Peer, PeerId
from ._accusation_checks import AccusationChecker, Reproducer
from ._codec import LoadReport, Probe, ProbeEcho, Scores, VoteMessage, from_vote, to_fault, to_vote
from ._config import DetectionConfig
from ._live_agent_cache import LiveAgents
from ._load_observer import LoadObserver
from ._shared_scores import UNUSED_S, Scored, SharedScores, Thresholds
from .verdicts._machine import Quorum
from .verdicts._model import Accuse, Case, Convict, Effect, Event, Finding, Found, Publish, Reproduce, Verdict, Witness
from .watch._machine import Watch
from .watch._model import Gauges

TICK_S = 0.05
"""Seconds between two checks for due votes, probes and reports. Verdicts are published without this delay."""
WATCHED = (SLOW, ERRING, OVERLOADED, SILENT)
"""The kinds of fault that are checked by measurement, unless the application supplies a reproducer."""
AGAIN_S = 0.2
"""Seconds before a verdict is published again if this node has not received it."""
MAX_UNTOLD = 1024
"""The maximum number of verdicts that await delivery. Further verdicts are still listed by `verdicts`."""
FRESH_S = 0.02
"""Seconds for which the list of live agents is cached, because every message needs it."""
HEARD = 8_192
"""The mailbox size for each message type. The oldest messages are dropped, because they are repeated anyway."""


@dataclass(slots=True)
class UndeliveredVerdict:
    """A published verdict that this node has not yet received, and will therefore publish again."""

    fault: Fault
    again_at: float = -inf


class CachedAgentView(LiveAgents):
    """The live agents in the node's current peer view, cached for `FRESH_S`. The peer view itself may be replaced."""

    def __init__(self, ctx: Context) -> None:
        super().__init__(ctx.peers)
        self._ctx = ctx
        self._asked_at = -inf
        self._alive: tuple[Peer, ...] = ()

    def alive(self) -> Sequence[Peer]:
        """Return the live agents. The result is at most `FRESH_S` old."""
        now = self._ctx.now()
        if now - self._asked_at >= FRESH_S:
            self._asked_at = now
            self._alive = tuple(self._ctx.peers.alive())  # The identity of the tuple shows that nothing has changed.
        return self._alive

    def refresh(self) -> None:
        """Discard the cached list."""
        self._asked_at = -inf

    def get(self, name: str) -> Peer | None:
        """Look up one agent without the cache."""
        return self._ctx.peers.get(name)

    def node_of(self, agent: PeerId) -> str | None:
        """Return the node that hosts the agent, or None if the agent is not considered alive."""
        return self.nodes().get(agent)


class Detection(Agent):
    """Finds faulty agents by working together with the `Detection` agents on the other nodes.

    Each verdict is published as a `Fault` event, with this node's name as its topic. An exception in a handler neither
    stops this agent nor resets its state.

    ``healing=True`` hosts this agent for you. Otherwise, host it together with `agentbus.membership.Membership`. The
    nodes accuse agents on these measurements (see `WatchConfig`):

    * ``latency`` is the mean time to handle a message, as the agent's own node reports it. ``reply`` is the time that a
      node takes to answer a probe, and ``lag`` is the delay of its event loop. High values cause the fault ``"slow"``.
    * ``errors`` is the fraction of the messages that failed, and causes ``"erring"``.
    * ``queue`` is the number of waiting messages plus those dropped since the previous report, and causes
      ``"overloaded"``.
    * A node that membership lists as alive, but that sends no reports and answers no probes, is ``"silent"``.

    A message has failed if its handler raises an exception, including `StorageFailed` and `ModelUnavailable`, or is
    still running when its request reaches a deadline of at least 1 s. `Refused`, `Busy`, `Unauthorized` and
    `ModelRefused` count as answers. So does a `RequestFailed` from another agent, because restarting this agent would
    not help. A failed retry of a durable event counts as neither, so that one bad event cannot convict an agent. The
    same applies to a message that is malformed, exceeds its sender's rate limit or expires in the queue.

    A node can send false reports about its own load. The other nodes then depend on their probes, on the node's
    silence, and on `gauges`.

    The detection has these limits:

    * A conviction does not stop a liar, so a convicted agent counts towards the f tolerated liars for as long as it
      runs. Use self-healing to stop it.
    * A verdict cannot be appealed, and an agent may receive the same verdict twice. The ``reason`` of the `Fault` holds
      the evidence.
    * Without identities, a voter's name is not verified, so any client can vote in the name of other nodes.
    * An agent without a busy copy is convicted even if the cause of its errors lies elsewhere. With
      `WatchConfig.monitors`, a witness knows only the copies on the nodes that it measures, so a large fleet can
      convict a few copies that all fail for the same reason.
    * On a machine with few CPU cores, an agent in a busy loop can cause other agents to be declared slow or failed.
      Self-healing reinstates them, and nothing is lost.
    * The measurements of a node's agents are discarded whenever the node is declared failed. If that happens
      repeatedly, a slow agent on that node may never be convicted.

    Args:
        config: the settings, which should be the same on all nodes.
        reproducers: the `Reproducer` for each kind of fault. By default, the four kinds above are checked against this
            node's measurements.
        thresholds: supplies the quantiles for `share`. By default, they come from the scores that this node has shared
            or received.
        electorate: the nodes that may vote. The default is the realm's voters if this node has an identity, and
            otherwise all live nodes.
        speaks_for: the agent that is convicted if this node stops reporting or accuses falsely, by default this agent.
    """

    __agentbus_singleton__ = "a node has one vote in a verdict"
    __agentbus_service__ = True
    __agentbus_stops_late__ = True  # The peers would otherwise convict a draining node as silent.
    version = "1.0.0"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")
    _tick_s: ClassVar[float] = TICK_S  # the period of `act`

    def __init__(
        self,
        config: DetectionConfig | None = None,
        *,
        reproducers: Mapping[str, Reproducer] | None = None,
        gauges: Sequence[Gauges] = (),
        thresholds: Thresholds | None = None,
        speaks_for: str = "",
        electorate: Electorate | None = None,
    ) -> None:
        self.config = config or DetectionConfig()
        self.speaks_for = speaks_for
        self._electorate = electorate
        self._given = dict(reproducers or {})
        check_reproducers(self._given, "Detection", must_be_async=False)
        self._gauges = tuple(gauges)
        self._shared = SharedScores(self.config.scores, self.config.score_names)
        if thresholds and (isinstance(thresholds, type) or not hasattr(thresholds, "quantile")):
            raise ConfigurationError(
                f"Detection: thresholds={thresholds!r} cannot supply quantiles. Pass the node's Aggregator, or another "
                "object with a method quantile(name, q)."
            )
        self._thresholds = thresholds or self._shared
        self._warned_at = -inf
        self._ctx: Context | None = None
        self._view: CachedAgentView | None = None
        self._quorum: Quorum | None = None
        self._observer: LoadObserver | None = None
        self._reproductions: AccusationChecker | None = None
        self._undelivered: dict[tuple[str, PeerId], UndeliveredVerdict] = {}
        self._ticked: float | None = None
        self._scores_at = 0.0

    # -- public interface ------------------------------------------------------------------------------------------

    async def accuse(self, kind: str, accused: PeerId, node: str, evidence: str) -> None:
        """Accuse an agent of a fault that this node has observed itself.

        See `Case` for the arguments. The other nodes need a reproducer for `kind`, and all accusers of one fault must
        give the same `evidence`. The call is best effort. It does nothing if the agent is not alive or already has this
        verdict, or while too many cases are open, so repeat it later. A node is not a witness against its own agents,
        but the others check its accusation.
        """
        if self._view is not None:
            self._view.refresh()  # The agent may be new, and unlike a vote, this call is not repeated.
        if len(evidence.encode()) <= self.config.evidence_bytes:
            await self._handle(Accuse(Case(kind, accused, node, evidence)))

    def verdicts(self) -> list[Verdict]:
        """Return the verdicts that have not ended, oldest first."""
        return self._quorum.verdicts() if self._quorum else []

    def convicted(self, agent: PeerId) -> bool:
        """Return whether any verdict holds against this `PeerId`."""
        return self._quorum is not None and self._quorum.convicted(agent)

    def share(self, name: str, timestamp_s: float, score: float, *, q: float = 0.99) -> bool | None:
        """Send the score of a record in the stream `name` to the other nodes, within half a second.

        Return whether it is above the fleet's `q` quantile, or None while that is unknown. See
        docs/guides/detection.md#share-scores-between-nodes and `DetectionConfig.score_names`.
        """
        timestamp_s, score, q = number("timestamp_s", timestamp_s), number("score", score), number("q", q)
        top = self._thresholds.quantile(name, q)
        now = self._context.now()
        self._shared.say(name, Scored(self._here.node, timestamp_s, score), now)
        if name not in self._shared and now - self._warned_at >= UNUSED_S:
            self._warned_at = now
            self._context.log.warning(
                "the scores of further streams are not shared, because the limit is reached",
                stream=name,
                limit=self.config.score_names,
                remedy="raise DetectionConfig(score_names=) on all nodes",
            )
        return None if top is None else score > top

    def scores(self, name: str) -> list[Scored]:
        """Return all nodes' stored scores for a stream, in order of arrival."""
        return self._shared.known(name)

    # -- lifecycle -------------------------------------------------------------------------------------------------

    @on_start
    async def wake(self, ctx: Context) -> None:
        """Create the state machines. Messages sent through this context have no cause, so hops do not accumulate."""
        self._ctx = ctx
        self._electorate = self._electorate or ctx.electorate
        me = Witness(PeerId(self.speaks_for or ctx.me, ctx.epoch), ctx.node)
        self._view = view = CachedAgentView(ctx)
        reproducers = self._given
        if self.config.watch is not None:
            watch = Watch(ctx.node, view, self.config.watch)
            self._observer = observer = LoadObserver(ctx, me, self._gauges, watch, self._votes)
            reproducers = {**dict.fromkeys(WATCHED, observer), **self._given}
        self._quorum = quorum = Quorum(me, view, self.config.verdicts)
        self._reproductions = AccusationChecker(
            reproducers, self.config, ctx.log, lambda case: quorum.needed(case, ctx.now()), self._found
        )
        hooks = node_local(ctx, HealingHooks)
        hooks.detect_with(self.accuse, reproducers.keys(), self.config.evidence_bytes)
        hooks.trusted = self._trusted

    @on_stop
    async def close(self, ctx: Context) -> None:
        """Cancel the running checks."""
        hooks = node_local(ctx, HealingHooks)
        hooks.detect_with(None)
        hooks.trusted = None
        if self._reproductions is not None:
            await self._reproductions.close()

    @every(TICK_S)
    async def act(self, ctx: Context) -> None:
        """Send the verdicts, votes, probes, reports and scores that are due."""
        now = ctx.now()
        late_s = 0.0 if self._ticked is None else max(0.0, now - self._ticked - self._tick_s)
        self._ticked = now
        await self._tell_verdicts(now)
        quorum = self._machine
        due = quorum.next_deadline()
        if due is not None and due <= now:
            await self._carry_out(quorum.tick(now))
        with suppress(NotConnected):
            if self._observer is not None:
                for found in await self._observer.act(now, late_s):
                    await self.accuse(found.kind, found.agent, found.node, found.measure)
            if now >= self._scores_at:
                self._scores_at = now + 10 * TICK_S
                await self._tell_scores()

    # -- receiving -------------------------------------------------------------------------------------------------

    @on(VoteMessage, topic="vote", mailbox=HEARD, overflow="drop_oldest")
    async def hear_vote(self, message: VoteMessage, ctx: Context) -> None:
        """Count a witness's vote."""
        if not self._votes(message.by_node, ctx.sender_key or None):
            return
        if self._is_from(ctx, message.by_node, message.by_epoch) and self._fits(message):
            await self._handle(from_vote(message))

    @on(Fault, topic="{node}")
    async def hear_verdict(self, fault: Fault, ctx: Context) -> None:
        """Confirm the delivery of a verdict, or accuse a learner that a coordinator on this node has reported."""
        if not is_from_own_node(ctx):
            return
        accused = PeerId(fault.agent, fault.epoch)
        self._undelivered.pop((fault.kind, accused), None)
        if fault.kind == LEFT_OUT and not fault.witnesses and not fault.recovered:
            await self.accuse(fault.kind, accused, fault.node, fault.reason)

    @on(LoadReport, topic="all", mailbox=HEARD, overflow="drop_oldest")
    async def hear_report(self, report: LoadReport, ctx: Context) -> None:
        """Process a load report that was sent to all nodes."""
        if self._observer is not None and self._is_from(ctx, report.node, report.epoch):
            self._observer.hear_report(report, ctx.now(), to_all=ctx.topic == "all")

    @on(LoadReport, topic="{node}", mailbox=HEARD, overflow="drop_oldest")
    async def hear_some_reports(self, report: LoadReport, ctx: Context) -> None:
        """Process a load report that was sent to a sample of nodes."""
        await self.hear_report(report, ctx)

    @on(Probe, topic="{node}", mailbox=HEARD, overflow="drop_oldest")
    async def answer_probe(self, probe: Probe, ctx: Context) -> None:
        """Reply to a probe."""
        me = self._here
        if self._is_from(ctx, probe.node, None):
            echo = ProbeEcho(node=me.node, epoch=me.id.epoch, by=me.id.name, number=probe.number)
            await self._context.publish(echo, topic=probe.node)

    @on(ProbeEcho, topic="{node}", mailbox=HEARD, overflow="drop_oldest")
    async def hear_echo(self, echo: ProbeEcho, ctx: Context) -> None:
        """Process the reply to a probe."""
        if self._observer is not None and self._is_from(ctx, echo.node, echo.epoch):
            self._observer.hear_echo(echo, ctx.now())

    @on(Scores, topic="scores", mailbox=HEARD, overflow="drop_oldest")
    async def hear_scores(self, scores: Scores, ctx: Context) -> None:
        """Store another node's scores."""
        if scores.node != ctx.node and self._is_from(ctx, scores.node, None):
            pairs = zip(scores.timestamps_s, scores.scores, strict=False)
            self._shared.add(scores.name, [Scored(scores.node, at, score) for at, score in pairs], ctx.now())

    # -- internals -------------------------------------------------------------------------------------------------

    @property
    def _machine(self) -> Quorum:
        if self._quorum is None:
            raise NotConnected("detection has not started. Start its node first")
        return self._quorum

    @property
    def _context(self) -> Context:
        if self._ctx is None:
            raise NotConnected("detection has not started. Start its node first")
        return self._ctx

    @property
    def _here(self) -> Witness:
        return self._machine.me

    def _votes(self, node: str, key: bytes | None = None) -> bool:
        """Return whether a node may vote. A worker process votes under the identity of its node."""
        return self._electorate is None or self._electorate.votes(node_of(node), key)

    async def _trusted(self, agent: PeerId) -> None:
        """End the measured verdicts against an agent whose probation is over.

        Other verdicts stay, because their evidence remains valid and would convict the agent again.
        """
        for kind in WATCHED:
            await self._carry_out(self._machine.lift(agent, kind, self._context.now()))

    def _is_from(self, ctx: Context, node: str, epoch: int | None) -> bool:
        """Return whether the sender is a live agent of the node and epoch that the message names."""
        life = ctx.sender_epoch
        if not is_from_node(ctx, node, life if epoch is None else epoch):
            return False
        return self._view is not None and self._view.node_of(PeerId(ctx.sender, life)) == node

    def _fits(self, message: VoteMessage) -> bool:
        return len(message.evidence.encode()) <= self.config.evidence_bytes and len(message.kind) <= 64

    async def _handle(self, event: Event) -> None:
        await self._carry_out(self._machine.handle(event, self._context.now()))

    async def _found(self, case: Case, finding: Finding) -> None:
        await self._handle(Found(case, finding))

    async def _carry_out(self, effects: Sequence[Effect]) -> None:
        ctx = self._context
        for effect in effects:
            match effect:
                case Publish():
                    with suppress(AgentBusError):  # The vote will be repeated.
                        await ctx.publish(to_vote(effect.vote), topic="vote")
                case Convict():
                    verdict = effect.verdict
                    ctx.log.warning("convicted", fault=verdict.kind, peer=str(verdict.agent), why=verdict.reason)
                    if self._observer is not None:
                        self._observer.convicted(verdict.kind, verdict.agent)
                    if len(self._undelivered) < MAX_UNTOLD:
                        self._undelivered[verdict.kind, verdict.agent] = UndeliveredVerdict(to_fault(verdict))
                    await self._tell_verdicts(ctx.now())
                case Reproduce():
                    refused = self._reproductions.ask(effect) if self._reproductions else effect.case
                    if refused is not None:
                        await self._found(refused, Finding.UNKNOWN)

    async def _tell_verdicts(self, now: float) -> None:
        """Publish verdicts to this node's agents until this agent receives them itself."""
        for pending in list(self._undelivered.values()):
            if pending.again_at <= now:
                pending.again_at = now + AGAIN_S
                with suppress(AgentBusError):
                    await self._context.publish(pending.fault, topic=self._here.node)

    async def _tell_scores(self) -> None:
        for name, scores in self._shared.take_untold().items():
            message = Scores(
                name=name,
                node=self._here.node,
                timestamps_s=[item.timestamp_s for item in scores],
                scores=[item.score for item in scores],
            )
            await self._context.publish(message, topic="scores")

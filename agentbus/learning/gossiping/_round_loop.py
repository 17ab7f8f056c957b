"""The rounds of one gossip learner: train, send a share, wait for the neighbours' shares, and average."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from ..._concurrency._tasks import wait_for_event
from ..._support._message_limits import MIN_BYTES_PER_S
from ...agents._handler_context import Context
from ...errors import AgentBusError, AgentStopped, ConfigurationError, error_text
from .._data_schema import DataSchema, refusal_text, schema_difference
from .._model import DIED, LATE, NOT_FINITE, REFUSED, Done
from .._weight_layout import ModelLayout
from .._weight_serialization import Array, Vector
from . import _frozen_weight_sync
from ._codec import (
    LearnerState,
    LearnerStateQuery,
    ModelOrigin,
    ModelShare,
    from_share,
    from_vector,
    run_id,
    to_model,
    to_share,
)
from ._local_training import GossipLearner, LocalTrainer, TrainingResult
from ._neighbour_selection import Neighbours
from ._participation import Participation
from ._peer_discovery import ExperimentIdentity, PeerDiscovery
from ._peer_progress import PeerProgress
from ._push_sum import PushSumShare, PushSumState, age, mean
from ._share_sender import ShareSender
from ._shared_and_frozen_weights import OTHER_FROZEN, GossipModel
from ._topologies import Graph

PATIENCE_S = 1.0
"""How long a round waits until the previous round's shares have been sent, in seconds.

It is raised to three times the learner's own training time, and a second is added for each MiB of the model.
"""
FETCH_S = 5.0
"""The timeout for fetching a neighbour's model, in seconds. The model's transfer time on a slow line is added."""
SLOW_BYTES_PER_S = 125_000
LOOK_S = 0.1
"""The interval at which a waiting learner checks which peers are online, in seconds."""
POLL_FRACTION = 0.1
"""The pause between two polls of the peers' progress, as a fraction of the round's duration so far."""
LONG_WAIT_S = 60.0
"""Seconds after which a wait for a neighbour is logged."""
KEPT = 1_000
"""How many results of rounds are kept."""


class GossipSettings(NamedTuple):
    """The validated arguments of `Gossip`."""

    learner: GossipLearner
    start: list[Array]
    graph: Graph
    rounds: int
    federation: str
    enough: int
    plan: Mapping[str, Any]
    layout: ModelLayout
    hashes: Sequence[int]
    schema: DataSchema


class RoundLoop:
    """Runs the rounds of one learner, and handles the messages of its peers.

    Args:
        task: the settings.
        me: the learner's name.

    Attributes:
        final: the model after the last round.
        error: the error that has ended the training.
        done: the results of the latest rounds.
        news: is set, and replaced by a new event, whenever `final`, `error` or `done` changes.
        meeting: the other learners.
    """

    def __init__(self, task: GossipSettings, me: str) -> None:
        self._shared = GossipModel(task.layout, task.start, task.hashes)
        self._identity = ExperimentIdentity(task.plan, self._shared, task.schema)
        self.final: Vector | None = None if task.rounds else self._shared.like
        self.error: AgentBusError | None = None
        self.done: deque[Done] = deque(maxlen=KEPT)
        self.news = asyncio.Event()
        self._task = task
        self._me = me
        self._run = run_id(task.federation, task.rounds, task.layout.forms)
        self.meeting = PeerDiscovery(task.federation, self._run, self._identity)
        self._mixing = PushSumState(self._shared.like)
        self._near = Neighbours(me, task.graph)
        self._training = LocalTrainer(task.learner, self._shared, task.plan)
        self._outbox = ShareSender()
        self._message_arrived = asyncio.Event()
        self._peers = PeerProgress(self._run, self._message_arrived.set)
        self._sent = 0  # the last round whose shares were handed to the outbox
        self._participation = Participation(me, task.rounds)
        self._long_wait_logged = False
        self._was_connected = False  # whether the graph has been connected in any round
        self._refused: dict[str, str] = {}  # in this round
        self._share_schemas: dict[str, DataSchema] = {}  # from the last share of each peer
        self._warned: set[str] = set()

    @property
    def number(self) -> int:
        """The number of completed rounds."""
        return self._mixing.number if self.final is None else self._task.rounds

    @property
    def model(self) -> Vector:
        """The current vector of shared weights."""
        return self._shared.current(self._mixing.model if self.final is None else self.final)

    @property
    def weights(self) -> list[Array]:
        """A copy of the whole model."""
        return self._shared.copy_weights(self.model)

    @property
    def over(self) -> bool:
        """Whether the training has finished or failed."""
        return self.final is not None or self.error is not None

    @property
    def _transfer_s(self) -> float:
        """How long the shares of one round occupy a slow line."""
        return len(self._near.all) * self._shared.like.nbytes / SLOW_BYTES_PER_S

    # -- messages from peers -------------------------------------------------------------------------------------------

    async def look_around(self, ctx: Context) -> None:
        """Update the list of peers and their progress."""
        for name, number in (await self.meeting.look(self.number, self._transfer_s, ctx)).items():
            self._near.hear(name, number, self.number + 1)

    def state(self, query: LearnerStateQuery, ctx: Context) -> LearnerState:
        """Report this learner's progress, and send its model to a peer that has completed fewer rounds."""
        if query.HasField("chunk"):
            return LearnerState(
                chunk=_frozen_weight_sync.chunk(self._shared, query.chunk) if query.run == self._run else b""
            )
        if self.meeting.met(query, ctx):
            self._near.hear(ctx.sender, query.round, self.number + 1)
        model = from_vector(self.model) if query.model and self.number > query.round else b""
        begun, name = self.meeting.begun, self._task.federation
        return LearnerState(
            federation=name,
            run=self._run,
            begun=begun,
            round=self.number,
            model=model,
            origin=self._origin(),
            identity=self._identity.message(begun) if query.HasField("identity") else None,
            sent=0 if query.run else self._answer_poll(ctx),
            failed=self.error is not None,
            node=ctx.node,
            epoch=ctx.epoch,
        )

    def _answer_poll(self, ctx: Context) -> int:
        """Return the last round that this learner has trained for, or send it as an event and return 0.

        A neighbour gets the event, because a reply could overtake a large share that is still in transit.
        """
        number = max(self._sent, self.number)
        if not number or ctx.sender not in self._near.all:
            return number
        self._outbox.send(self._progress(number), [ctx.sender], ctx)
        return 0

    def _progress(self, number: int) -> ModelShare:
        return ModelShare(run=self._run, round=number, origin=ModelOrigin(plan=self._identity.plan))

    def hear(self, message: ModelShare, ctx: Context) -> None:
        """Process a share from another learner."""
        if message.run != self._run or not 0 < message.round <= self._task.rounds:
            self._refuse(ctx.sender, REFUSED, ctx)
            return
        if self._is_foreign(message):
            return
        self.meeting.begun = True
        self._near.hear(ctx.sender, message.round, self.number + 1)
        self._peers.record(ctx.sender, message.round)
        try:
            if message.last:
                is_behind = self.number + 1 < self._task.rounds
                if is_behind and self._accept_schema(ctx.sender, message.origin.data_schema, ctx):
                    self._end(self._decode(message), ctx)
            elif message.mass or message.model:
                data = self._shared.receive(message.model, message.origin)
                self._mixing.take(ctx.sender, to_share(message, self._shared.like, data))
                self._share_schemas[ctx.sender] = dict(message.origin.data_schema)
        except ValueError as error:
            self._refuse(ctx.sender, str(error), ctx)
        self._message_arrived.set()

    def _origin(self) -> ModelOrigin:
        origin = self._shared.origin(self._identity.plan)
        origin.data_schema.update(self._identity.schema)
        return origin

    def _accept_schema(self, sender: str, schema: DataSchema, ctx: Context) -> bool:
        """Return whether a peer's model fits this learner's data, and report the peer if it does not."""
        self.meeting.adopt_schema(schema)
        if difference := schema_difference(schema, self._identity.schema):
            self._refuse(sender, REFUSED, ctx, detail=refusal_text(difference))
        return not difference

    def _is_foreign(self, message: ModelShare | LearnerState) -> bool:
        """Whether a message comes from another experiment, whose learner has not noticed a restart here."""
        return message.origin.plan not in self._identity.plans

    def _decode(self, message: ModelShare | LearnerState) -> Vector:
        data = self._shared.receive(message.model, message.origin)
        return to_model(data, self._shared.like)

    def _refuse(self, sender: str, why: str, ctx: Context, *, detail: str = "") -> None:
        if why == OTHER_FROZEN and not self._identity.settled:
            return  # this learner is about to fetch the frozen arrays
        self._refused[sender] = REFUSED if why == OTHER_FROZEN else why
        if sender not in self._warned:
            self._warned.add(sender)
            ctx.log.warning(
                "a model was left out; this is logged once for each learner", learner=sender, why=detail or why
            )

    # -- rounds --------------------------------------------------------------------------------------------------------

    async def run(self, ctx: Context) -> None:
        """Run rounds until the training has finished or failed."""
        try:
            if not self.over:
                await self.meeting.gather(self._task.enough, ctx)
                await _frozen_weight_sync.agree(self._shared, self.meeting.identities, self._run, ctx)
            self._identity.settled = True
            while not self.over:
                await self._round(ctx)
        except AgentBusError as error:
            self.error = error
        except Exception as error:  # For example, a user's own graph has raised.
            ctx.log.error("learning has failed", why=error_text(error), exc_info=error)
            self.error = AgentStopped(f"learning has failed: {type(error).__name__}: {error_text(error)}")
            self.error.__cause__ = error
        self._tell()
        if self.final is not None:  # Late neighbours may find no peer left to fetch the final model from.
            model = from_vector(self.model)
            last = ModelShare(run=self._run, round=self._task.rounds, model=model, last=True, origin=self._origin())
            self._outbox.send(last, self._near.all - self._near.timely, ctx)

    async def close(self) -> None:
        """Stop sending, because the learner's node is stopping."""
        await self._outbox.close()
        await self._peers.close()

    async def _round(self, ctx: Context) -> None:
        mixing, near, shared = self._mixing, self._near, self._shared
        if not ctx.transport.connected:  # Otherwise the learner would train alone until the broker is back.
            await asyncio.sleep(LOOK_S)
            return
        near.meet(self.meeting.names)
        self._was_connected |= near.connected
        if not near.connected and self._me not in self._warned:
            self._warned.add(self._me)
            ctx.log.warning("the graph is not connected: some models cannot reach all learners", learners=near.names)
        if ahead := near.ahead(mixing.number + bool(mixing.number)):
            await self._catch_up(ahead, ctx)
        before, number, began_s = mixing.model, mixing.number, ctx.now()
        if self.over:
            return
        trained = await self._training.train(before, number + 1, lambda: self.over, ctx)
        patience_s = max(PATIENCE_S, 3.0 * (ctx.now() - began_s)) + before.nbytes / MIN_BYTES_PER_S
        self._identity.schema.update(trained.schema)
        model = trained.model
        if not self.over and (ahead := near.ahead(number + 1 + bool(number))) and await self._catch_up(ahead, ctx):
            change = shared.current(model) - shared.current(before)
            model = shared.extrapolate(self.model, change / change.dtype.type(1 + mixing.number - number))
        if self.over:
            return
        own = await self._share(model, patience_s, ctx)
        await self._wait(own.number, began_s, ctx)
        near.end(own.number, self.meeting.names)
        # Schemas are not compared on arrival, because a custom learner knows its own only after its first `fit`.
        shares = {
            name: share._replace(model=shared.current(share.model))
            for name, share in mixing.collect().items()
            if self._accept_schema(name, self._share_schemas[name], ctx)
        }
        mixed = await ctx.work(mean, own._replace(model=shared.current(own.model)), shares)
        for name in mixed.not_finite:
            self._refuse(name, NOT_FINITE, ctx)
        mixing.end(mixed)
        self._note(trained, {name: age(shares[name], own.number) for name in mixed.counted})
        if mixing.number == self._task.rounds:
            self._check_was_connected()
            self._end(mixing.model, ctx)

    def _check_was_connected(self) -> None:
        if not self._was_connected:
            raise ConfigurationError(
                f"the graph of the learners {', '.join(self._near.names)} was not connected in any round, so the model "
                "lacks the data of some of them. Add links, or start the missing learners"
            )

    async def _catch_up(self, ahead: Sequence[str], ctx: Context) -> bool:
        """Continue with the newest model of a learner that is ahead.

        Return False if no such learner sends its model.
        """
        timeout_s = FETCH_S + self._shared.like.nbytes / SLOW_BYTES_PER_S
        for name in ahead[:3]:
            query = LearnerStateQuery(run=self._run, model=True, round=self.number)
            try:
                state = await ctx.request(query, LearnerState, to=name, timeout_s=timeout_s)
                is_ours = state.run == self._run and not self._is_foreign(state)
                if not is_ours or not self._accept_schema(name, state.origin.data_schema, ctx):
                    self._near.forget(name)
                elif self.number < state.round <= self._task.rounds:
                    self._mixing.join(state.round, self._decode(state))
                    if state.round == self._task.rounds:
                        self._end(self._mixing.model, ctx)
                    return True
            except AgentBusError:  # it has gone or sleeps, and must not hold up the next rounds too
                self._near.forget(name)
            except ValueError as error:
                self._refuse(name, str(error), ctx)
        return False

    async def _share(self, model: Vector, patience_s: float, ctx: Context) -> PushSumShare:
        """Send shares to the neighbours, and return this learner's own share."""
        mixing, near = self._mixing, self._near
        timely = await self._outbox.free(near.timely, patience_s)
        receivers = near.to & timely
        mixing.model = self._shared.current(mixing.model)
        own = mixing.divide(self._shared.current(model), len(receivers), near.mass, self._shared.extrapolate)
        self._outbox.send(from_share(self._run, own, self._origin()), receivers, ctx)
        self._outbox.send(self._progress(own.number), near.all - receivers, ctx)
        self._sent = own.number
        return own

    async def _wait(self, number: int, began_s: float, ctx: Context) -> None:
        """Wait until each neighbour has trained for this round, has given up or is unreachable."""
        trained_s = ctx.now()
        poll_s = trained_s + max(LOOK_S, POLL_FRACTION * (trained_s - began_s))
        polled = False
        while not self.over:
            now = ctx.now()
            missing = self._near.missing(number, self.meeting.names)
            awaited = self._peers.awaited(number, missing, now, self._transfer_s)
            if not awaited:
                return
            # If only late neighbours are missing, no share is about to arrive, so the first poll need not wait.
            if now >= poll_s or (not polled and missing.isdisjoint(self._near.timely)):
                self._peers.poll(number, missing, ctx)
                poll_s = now + max(LOOK_S, POLL_FRACTION * (now - began_s))
                polled = True
            if now - trained_s >= LONG_WAIT_S and not self._long_wait_logged:
                self._long_wait_logged = True
                ctx.log.warning("a round is waiting for slower learners", learners=awaited)
            self._message_arrived.clear()
            await wait_for_event(self._message_arrived, LOOK_S)

    # -- results -------------------------------------------------------------------------------------------------------

    def _note(self, trained: TrainingResult, counted: Mapping[str, int]) -> None:
        """Record a round. `counted` has the `age` of each share in the mean."""
        there, silent = self.meeting.names, self._near.sources - set(counted)
        left_out = {name: self._refused.get(name, LATE if name in there else DIED) for name in sorted(silent)}
        if trained.fault:
            left_out[self._me] = trained.fault
        names = sorted({*counted} if trained.fault else {*counted, self._me})
        details = {self._me: trained.detail} if trained.detail else {}
        number, self._refused = self._mixing.number, {}
        self.done.append(
            Done(number=number, counted=tuple(names), left_out=left_out, metrics=trained.metrics, details=details)
        )
        self._participation.record(self.done[-1], counted, self._near.distant)
        self._tell()

    def _end(self, final: Vector, ctx: Context) -> None:
        if self.final is None:
            self.final = final
            for warning, names in self._participation.warnings(self._near.distant):
                ctx.log.warning(warning, federation=self._task.federation, learners=names)
            self._tell()

    def _tell(self) -> None:
        news, self.news = self.news, asyncio.Event()
        news.set()

"""A learner's side of the rounds: receive requests, run one computation at a time, and return the result."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple, Protocol

from .._lowlevel import node_local, port_of
from .._support._validation import whole
from ..agents._handler_context import Context
from ..errors import Busy, Refused
from ._codec import (
    DESCRIBE,
    EVALUATE,
    FIT,
    HIDE,
    PREPARE,
    RECALL,
    Freight,
    LearnReply,
    LearnRequest,
    from_weights,
    to_offer,
    to_plan,
    to_weights,
)
from ._data_schema import DataSchema, refusal_text, schema_difference, schema_of
from ._local_model import LocalModel, Need, own_weights
from ._model import Plan, Update
from ._update_compression import Residual, compression, for_layout
from ._weight_layout import ModelLayout
from ._weight_serialization import Array, Bytes, Vector, Weights, arrays, packed
from ._weight_transfer import INLINE_BYTES, WeightServer
from .privacy import SchemeClient, client
from .privacy._gaussian_noise import clip_change
from .privacy._privacy_requirements import Privacy, PrivacyPolicy
from .privacy._split_secure_aggregation import TwoSumsClient, split
from .privacy.masks import threshold_of


class LocalLearner(Protocol):
    """The part of `Learner` that `RoundHandler` uses."""

    takes_s: float
    requires: Privacy | None

    def fit(self, weights: Weights, plan: Plan) -> Update: ...
    def evaluate(self, weights: Weights, plan: Plan) -> Mapping[str, float]: ...


class _FitResult(NamedTuple):
    """The result of the last `fit`. A round that is repeated reuses it, so that `fit` runs once for each round."""

    asked: tuple[int, int, int]
    weights: list[Array]
    metrics: dict[str, float]
    thawed: list[int]


class RoundHandler:
    """Answers a coordinator's requests for one learner.

    Attributes:
        fetches: whether the learner is downloading large weights.
        schema: the schema of the learner's data, including what the result of its last `fit` has shown.
    """

    def __init__(self, learner: LocalLearner) -> None:
        self._learner = learner
        self._model = LocalModel()
        self._version = (0, -1)
        self._saved_run = (0, 0)
        self._asked: tuple[object, ...] = ()
        self._ended = asyncio.Event()
        self._reply: LearnReply | None = None
        self._lost = (0, Residual())
        self._hider: SchemeClient | None = None
        self._trained: _FitResult | None = None
        self._samples = 0
        self._freight: Freight | None = None
        self.fetches = False
        self.schema = schema_of(learner)

    async def answer(self, request: LearnRequest, ctx: Context) -> LearnReply:
        """Handle one request of a coordinator. Raises `Busy` while an earlier computation runs."""
        if request.kind == RECALL:
            return self._recall(request, ctx)
        self._check_privacy(request, ctx.me)
        _check_schema(schema_of(self._learner), request)
        has_weights = request.HasField("weights")
        asked = request.run, request.round, request.kind, request.version, request.step, request.layout_key
        asked = (*asked, has_weights) if request.kind == PREPARE else asked
        if asked == self._asked:  # The request is a duplicate, or its reply was lost.
            await self._ended.wait()
            if self._reply is not None:
                return self._reply
        if ctx.working or self.fetches:
            raise Busy(f"{ctx.me!r} is still working on an earlier round")
        computes = request.kind not in (PREPARE, DESCRIBE)
        if computes and request.layout_key and request.layout_key != self._model.key:
            return LearnReply(lacks_layout=True)
        current = self._version == (request.run, request.version) and request.layout_key == self._model.key
        if computes and not has_weights and not current:
            if not (request.shared_hash and await ctx.work(self._model.reuse_shared, request.shared_hash)):
                return LearnReply(lacks_weights=True)
            self._hold(request)
        self._asked, self._ended, self._reply = asked, asyncio.Event(), None
        ended, unwanted = self._ended, False
        plan = Plan(to_plan(request.plan), request.round, lambda: unwanted)
        try:
            came = await self._fetched(request, ctx)
            if computes:
                reply, data = await ctx.work(self._work, request, came, plan, ctx.me, takes_s=self._learner.takes_s)
            else:
                reply, data = await self._set_up(request, came, ctx), b""
            self._reply = self._shipped(reply, data, ctx)
            return self._reply
        finally:
            unwanted = True  # A thread cannot be cancelled, so fit must check plan.stopped.
            ended.set()

    def _hold(self, request: LearnRequest) -> None:
        """Record that the local model has the weights that this request is about."""
        self._version, self._saved_run = (request.run, request.version), (request.training, request.saved_run)

    def _check_privacy(self, request: LearnRequest, name: str) -> None:
        """Refuse a request that uses the learner's data with less privacy than the learner requires."""
        offer = to_offer(request.offer)
        # The learner checks the hiding by the messages that it answers. It must trust the coordinator for the noise.
        if request.kind == HIDE and request.scheme:
            steps = split(request.step) if request.two_sums else [request.step]
            threshold = min(map(threshold_of, steps)) if request.scheme == "masks" else 0
            offer = offer._replace(scheme=request.scheme, threshold=threshold)
        elif request.kind == HIDE or request.kind in (PREPARE, DESCRIBE):
            return  # a later step of a scheme needs an accepted first step, and the set-up uses no data
        elif request.kind != EVALUATE:
            offer = offer._replace(scheme="", threshold=0)
        required = PrivacyPolicy.of(self._learner.requires, "requires").offer
        if not offer.meets(required):
            raise Refused(f"{name!r} requires {required}, and the round offers {offer}. Set privacy= in Federation.")

    def _recall(self, request: LearnRequest, ctx: Context) -> LearnReply:
        """Return the shared arrays to a coordinator that has lost them. They came from a coordinator of that run."""
        if not request.training or self._saved_run != (request.training, request.saved_run):
            return LearnReply()
        shared = self._model.layout.pick(self._model.weights)
        self._asked = ()  # the numbers of the last reply are withdrawn
        return self._shipped(LearnReply(weights=from_weights(shared), version=self._version[1]), packed(shared), ctx)

    async def _set_up(self, request: LearnRequest, came: Bytes, ctx: Context) -> LearnReply:
        if request.kind == DESCRIBE:
            own = await ctx.work(own_weights, self._learner)
            return LearnReply(layout="" if own is None else ModelLayout.of(own).to_json())
        need = await ctx.work(self._prepare, request, came)
        if need is Need.OTHER_FROZEN_ARRAYS:
            ctx.log.warning(
                "the frozen arrays of this learner differ from the coordinator's, so the coordinator sends them once",
                federation=request.federation,
            )
        return LearnReply(lacks_weights=need is not None, other_frozen_arrays=need is Need.OTHER_FROZEN_ARRAYS)

    async def _fetched(self, request: LearnRequest, ctx: Context) -> Bytes:
        """Return the bytes of the request's weights, and download them if they are too large for a message."""
        if not request.HasField("freight"):
            return request.weights.data
        self.fetches = True
        try:
            return await _depot(ctx).fetch(request.freight, port_of(ctx))
        finally:
            self.fetches = False

    def _shipped(self, reply: LearnReply, data: Bytes, ctx: Context) -> LearnReply:
        """Add the payload to a reply, or offer a large payload for download. Only the newest payload stays on offer."""
        if self._freight is not None:
            _depot(ctx).withdraw(self._freight)
            self._freight = None
        if len(data) > INLINE_BYTES:
            self._freight = _depot(ctx).offer(memoryview(data))
            reply.freight.CopyFrom(self._freight)
        elif reply.HasField("weights"):
            reply.weights.data = bytes(data)
        elif self._hider is None:
            reply.change = bytes(data)
        else:
            reply.step = bytes(data)
        return reply

    # -- in a thread -----------------------------------------------------------------------------------------------

    def _prepare(self, request: LearnRequest, came: Bytes) -> Need | None:
        self._version, self._saved_run = (0, -1), (0, 0)
        layout, key, training = ModelLayout.from_json(request.layout), request.layout_key, request.training
        if request.HasField("weights"):
            return self._model.replace_all(layout, key, training, to_weights(request.weights, came))
        return self._model.prepare(layout, key, request.frozen_hash, training, partial(own_weights, self._learner))

    def _work(self, request: LearnRequest, came: Bytes, plan: Plan, name: str) -> tuple[LearnReply, Bytes]:
        if request.HasField("weights"):
            self._saved_run = (0, 0)
            if request.layout_key:
                self._model.receive_shared(to_weights(request.weights, came), set(request.zero_arrays))
            else:
                self._model.receive_whole(to_weights(request.weights, came))
            self._hold(request)
        reply, data = {EVALUATE: self._evaluate, HIDE: self._hide, FIT: self._fit}[request.kind](request, plan, name)
        if request.kind != HIDE or request.fits:  # The other steps of secure aggregation use no data.
            reply.data_schema.update(self.schema)
        return reply, data

    def _train(self, request: LearnRequest, plan: Plan) -> _FitResult:
        asked, model = (request.run, request.round, request.version), self._model
        if self._trained is not None and self._trained.asked == asked:
            return self._trained._replace(thawed=model.layout.changed(model.weights, self._trained.weights))
        self._trained = None
        update: Any = self._learner.fit(model.copy(), plan)
        if not isinstance(update, Update):
            raise Refused(f"fit returned a {type(update).__name__}: return an Update(weights, samples=...)")
        samples = whole(update.samples)
        if samples is None or samples < 1:
            raise Refused(f"fit returned samples={update.samples!r}: use the number of examples, from 1")
        self._samples = samples
        arrays(update.weights, "the weights that fit returned")
        self.schema = {**schema_of(self._learner), **schema_of(update.weights)}
        _check_schema(self.schema, request)
        weights = model.checked(update.weights)
        thawed = model.layout.changed(model.weights, weights)
        for place in set(model.layout.frozen).difference(thawed):
            weights[place] = model.weights[place]  # frees the copy
        trained = _FitResult(asked, weights, _metrics(update.metrics, "fit"), thawed)
        if not plan.stopped:  # otherwise fit may have returned early
            model.keep_statistics(weights)
            self._trained = trained
        return trained

    def _change(self, trained: _FitResult) -> Vector:
        return self._model.layout.vector(trained.weights) - self._model.layout.vector(self._model.weights)

    def _fit(self, request: LearnRequest, plan: Plan, _: str) -> tuple[LearnReply, Bytes]:
        self._hider = None
        trained, layout = self._train(request, plan), self._model.layout
        if trained.thawed:
            return LearnReply(thawed=trained.thawed), b""
        reply = LearnReply(samples=self._samples, metrics=trained.metrics)
        if request.compression:
            if self._lost[0] != request.run:
                self._lost = request.run, Residual()
            return reply, self._lost[1].add(self._change(trained), for_layout(compression(request.compression), layout))
        shared = layout.pick(trained.weights)
        reply.weights.CopyFrom(from_weights(shared))
        return reply, packed(shared)

    def _evaluate(self, _: LearnRequest, plan: Plan, __: str) -> tuple[LearnReply, Bytes]:
        if self._trained is not None and self._trained.asked[::2] != self._version:
            self._trained = None  # that round is over, and evaluate may overwrite arrays that fit returned
        metrics = _metrics(self._learner.evaluate(self._model.copy(), plan), "evaluate")
        return LearnReply(samples=self._samples, metrics=metrics), b""

    def _hide(self, request: LearnRequest, plan: Plan, name: str) -> tuple[LearnReply, Bytes]:
        if request.scheme:
            layout, create = self._model.layout, partial(client, request.scheme, name)
            if request.two_sums and layout.trained is not None:
                self._hider = TwoSumsClient(create, layout.vector(self._model.weights), layout.trained)
            elif request.two_sums:  # the threshold was read from two messages
                raise Refused("the model has no statistics or counters for a second sum")
            else:
                self._hider = create()
        if self._hider is None:
            raise Busy(f"{name!r} was started after the round began")
        if not request.fits:
            return LearnReply(), self._hider.answer(request.step)
        trained = self._train(request, plan)
        if trained.thawed:
            return LearnReply(thawed=trained.thawed), b""
        change, samples = self._change(trained), self._samples
        if request.offer.clip:  # the coordinator adds noise to the sum, but cannot clip updates that it does not see
            change, samples = clip_change(change, request.offer.clip), 1
        return LearnReply(metrics=trained.metrics), self._hider.answer(request.step, change, samples)


def _check_schema(own: DataSchema, request: LearnRequest) -> None:
    if difference := schema_difference(own, request.data_schema):
        raise Refused(refusal_text(difference))


def _depot(ctx: Context) -> WeightServer:
    return node_local(ctx, WeightServer)


def _metrics(found: Any, what: str) -> dict[str, float]:
    if not isinstance(found, Mapping):
        raise Refused(f"{what}: metrics are a dictionary from names to numbers, not a {type(found).__name__}")
    try:
        return {str(name): float(value) for name, value in found.items()}  # pyright: ignore[reportUnknownVariableType, reportUnknownArgumentType]
    except (TypeError, ValueError) as error:
        raise Refused(f"{what}: metrics must be numbers ({error})") from None

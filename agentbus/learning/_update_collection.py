"""Collect the updates of a round and combine them, either in the clear or by secure aggregation."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol

import numpy as np

from ._aggregation_rules import AggregationRule, Combined, combine, is_robust, mean
from ._codec import FIT, HIDE, to_weights
from ._learner_requests import LearnerAnswer, LearnerClient, RoundLimits, accept
from ._model import COUNTED, NOT_FINITE, REFUSED, Done, Evaluated
from ._robust_metrics import by_identity, medians
from ._update_compression import Compression, for_layout
from ._weight_layout import ModelLayout
from ._weight_serialization import Vector, fault, flat
from .privacy import Scheme
from .privacy._gaussian_noise import Noise
from .privacy._resolution import check_resolution, precision_for
from .privacy._split_secure_aggregation import TwoSumsServer
from .privacy.masks import Masks

LARGE = 1 << 20
"""Updates of more than this many bytes are combined in a thread, so that they do not block the event loop."""


class RoundInput(NamedTuple):
    """The data with which a round starts.

    Attributes:
        number: the number of the round.
        names: the learners that were drawn for it.
        expected: the divisor of a sum with noise.
        at: the vector of the shared arrays.
        keys: the learners' public keys, if the realm has identities. Each identity has one vote.
        layout: the layout of the model.
        may_be_empty: whether a round without updates still makes new weights, from the noise alone.
    """

    number: int
    names: Sequence[str]
    expected: float
    at: Vector
    keys: Mapping[str, bytes]
    layout: ModelLayout
    may_be_empty: bool


@dataclass(slots=True)
class RoundResult:
    """The result of one attempt at a round.

    Attributes:
        vector: the new weights; None if no update could be used.
        outcomes: the outcome of each learner; empty for a learner that did its part in a round that failed.
        metrics: the means of the learners' metrics.
        details: the reason for each learner that does not count.
        failure: why there are no new weights, unless the learners' own outcomes explain it.
        thawed: the positions of frozen arrays that training has changed. The round must then be repeated.
        reports: the metrics of each counted learner.
        excluded: the learners whose intact updates the aggregation rule has left out.
    """

    vector: Vector | None
    outcomes: dict[str, str]
    metrics: Mapping[str, float] = field(default_factory=dict[str, float])
    details: dict[str, str] = field(default_factory=dict[str, str])
    failure: str = ""
    thawed: Collection[int] = ()
    reports: Mapping[str, Mapping[str, float]] = field(default_factory=dict[str, Mapping[str, float]])
    excluded: Collection[str] = ()

    @property
    def left_out(self) -> dict[str, str]:
        """The learners that do not count, and why."""
        return {name: outcome for name, outcome in self.outcomes.items() if outcome != COUNTED}

    @property
    def why(self) -> str:
        """Why there are no new weights."""
        each = (f"{name}: {self.details.get(name, outcome)}" for name, outcome in self.left_out.items() if outcome)
        return ": ".join(filter(None, [self.failure or "no update could be used", "; ".join(each)]))

    def done(self, number: int, evaluation: Evaluated) -> Done:
        """Convert the result into the `Done` that users receive."""
        counted = tuple(name for name, outcome in self.outcomes.items() if outcome == COUNTED)
        return Done(
            number=number,
            counted=counted,
            left_out=self.left_out,
            metrics=self.metrics,
            evaluation=dict(evaluation),
            details=self.details,
            evaluations=evaluation.evaluations,
            absent=evaluation.absent,
        )


class UpdateCollector(Protocol):
    """Runs the training step of a round."""

    @property
    def compression(self) -> str:
        """The spec of the compression that the learners apply; empty for none."""
        ...

    async def collect(self, asker: LearnerClient, begun: RoundInput, terms: RoundLimits) -> RoundResult:
        """Have the learners train, and combine their updates."""
        ...


class PlainCollector:
    """Collects updates that the coordinator can read, and combines them with an aggregation rule."""

    def __init__(self, rule: AggregationRule, compress: Compression | None) -> None:
        self._rule = rule
        self._compress = compress
        self.compression = "" if compress is None else compress.spec()

    async def collect(self, asker: LearnerClient, begun: RoundInput, terms: RoundLimits) -> RoundResult:
        """Have the learners train, and combine their updates."""
        updates: dict[str, Vector] = {}
        thawed: set[int] = set()

        def judge(name: str, answer: LearnerAnswer) -> tuple[str, str]:
            try:
                found = self._read(answer, begun)
            except ValueError as error:
                return REFUSED, f"its answer can't be read: {error}"
            if isinstance(found, str):
                return found, ""
            if isinstance(found, list):
                thawed.update(found)
            else:
                updates[name] = found
            return COUNTED, ""

        answers = await asker.ask(dict.fromkeys(begun.names, b""), begun.number, FIT, judge, terms)
        names = sorted(answers.replies)
        if thawed or not (names or begun.may_be_empty):
            return RoundResult(None, answers.outcomes, details=answers.details, thawed=thawed)
        if too_few := _too_few(len(names), terms):
            return RoundResult(None, answers.outcomes, details=answers.details, failure=too_few)
        # Epsilon assumes that each learner is clipped separately, so learners share no vote under noise.
        voters = by_identity(names, {} if isinstance(self._rule, Noise) else begun.keys)
        samples = {name: max(1, answers.replies[name].reply.samples) for name in names}
        rule = self._rule.expecting(begun.expected) if isinstance(self._rule, Noise) else self._rule

        def combined() -> Combined:
            votes = [
                _vote([updates[each] for each in some], [samples[each] for each in some], begun.at) for some in voters
            ]
            return combine(
                rule, votes, [sum(samples[each] for each in some) for some in voters], begun.at, begun.layout
            )

        vector, refused = await asyncio.to_thread(combined) if begun.at.nbytes > LARGE else combined()
        for name, why in ((name, why) for index, why in refused.items() for name in voters[index]):
            answers.outcomes[name] = REFUSED
            answers.details[name] = why
            del answers.replies[name]
        excluded = set(names) - answers.replies.keys()
        reports = _reports(answers.replies)
        metrics = medians(reports, begun.keys) if is_robust(self._rule) else means(answers.replies)
        return RoundResult(vector, answers.outcomes, metrics, answers.details, reports=reports, excluded=excluded)

    def _read(self, answer: LearnerAnswer, begun: RoundInput) -> Vector | list[int] | str:
        """Return the vector of a reply, the frozen arrays that the learner has changed, or what is wrong."""
        layout = begun.layout
        if answer.reply.thawed:
            if not set(answer.reply.thawed) <= set(layout.frozen):
                raise ValueError("it lists arrays that are not frozen")
            return list(answer.reply.thawed)
        if self._compress is not None:
            change = for_layout(self._compress, layout).decode(bytes(answer.data), begun.at.size)
            return begun.at + change if np.isfinite(change).all() else NOT_FINITE
        weights = to_weights(answer.reply.weights, answer.data)
        return fault(weights, layout.shared_forms) or flat(weights)


class SecureCollector:
    """Collects updates by secure aggregation, so that the coordinator sees only their sum.

    Args:
        scheme: hides the updates.
        noise: is added to the sum. The learners then clip their own updates.
    """

    compression = ""

    def __init__(self, scheme: Scheme, noise: Noise | None = None) -> None:
        self._scheme = scheme
        self._noise = noise

    async def collect(self, asker: LearnerClient, begun: RoundInput, terms: RoundLimits) -> RoundResult:
        """Have the learners train, and combine their updates."""
        outcomes: dict[str, str] = dict.fromkeys(begun.names, "")
        scheme = self._scheme.for_learners(len(begun.names)) if isinstance(self._scheme, Masks) else self._scheme
        trained = begun.layout.trained
        ask = partial(asker.ask, two_sums=trained is not None)
        precision = precision_for(begun.layout, begun.at.size)
        try:
            if trained is None:
                server = scheme.server(begun.names, begun.at.size, precision)
            else:
                server = TwoSumsServer(scheme, begun.names, begun.at, trained, precision)
        except ValueError as error:
            return RoundResult(None, outcomes, failure=str(error))
        details: dict[str, str] = {}
        fitted: Mapping[str, LearnerAnswer] = {}
        kind = scheme.kind
        # The training step must not end before enough learners for the scheme have replied.
        enough = terms.enough and max(terms.enough, getattr(scheme, "threshold", 2))
        while (messages := server.ask()) is not None:
            step = terms._replace(enough=enough if server.fits else None)
            answers = await ask(messages, begun.number, HIDE, accept, step, fits=server.fits, scheme=kind)
            kind = ""
            if server.fits:
                fitted = answers.replies
            outcomes |= {name: outcome for name, outcome in answers.outcomes.items() if outcome != COUNTED}
            details |= answers.details
            if thawed := {at for answer in answers.replies.values() for at in answer.reply.thawed} & set(
                begun.layout.frozen
            ):
                return RoundResult(None, outcomes, details=details, thawed=thawed)
            # A sum that is revealed and then discarded could be subtracted from the sum of the next attempt.
            if server.fits and (too_few := _too_few(len(fitted), terms)):
                return RoundResult(None, outcomes, details=details, failure=too_few)
            try:
                server.take({name: bytes(answer.data) for name, answer in answers.replies.items()})
            except ValueError as error:
                return RoundResult(None, outcomes, details=details, failure=str(error))
        total, samples = server.total()
        for name, why in server.left_out.items():
            outcomes[name] = outcomes[name] or REFUSED
            details.setdefault(name, why)
        if too_few := _too_few(len(server.counted), terms):
            return RoundResult(None, outcomes, details=details, failure=too_few)
        outcomes |= dict.fromkeys(server.counted, COUNTED)
        replies = {name: fitted[name] for name in sorted(server.counted) if name in fitted}
        if self._noise is None:
            vector = begun.at + total / samples
            check_resolution(begun.layout, vector, server.error() / samples)
        else:  # The noise is much larger than the rounding error.
            vector = self._noise.expecting(begun.expected).add_to_sum(total, begun.at)
        return RoundResult(vector, outcomes, means(replies), details, reports=_reports(replies))


def _too_few(updates: int, terms: RoundLimits) -> str:
    """Return why a round with this many usable updates fails, or an empty string."""
    if terms.enough is None or updates >= terms.enough:
        return ""
    return f"enough={terms.enough} updates are needed, but only {updates} could be used"


def _vote(updates: Sequence[Vector], samples: Sequence[int], at: Vector) -> Vector:
    return updates[0] if len(updates) == 1 else mean()(updates, samples, at).vector


def _reports(replies: Mapping[str, LearnerAnswer]) -> dict[str, dict[str, float]]:
    return {name: dict(answer.reply.metrics) for name, answer in replies.items()}


def means(replies: Mapping[str, LearnerAnswer]) -> dict[str, float]:
    """Return the mean of each metric, weighted by the samples of the learners that report it."""
    sums: dict[str, tuple[float, int]] = {}
    for name in sorted(replies):
        samples = max(1, replies[name].reply.samples)
        for metric, value in replies[name].reply.metrics.items():
            total, weight = sums.get(metric, (0.0, 0))
            sums[metric] = total + value * samples, weight + samples
    return {metric: total / weight for metric, (total, weight) in sorted(sums.items())}

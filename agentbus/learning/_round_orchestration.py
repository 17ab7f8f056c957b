"""The coordinator's work with its learners: draw them, repeat a failed attempt, evaluate, and recover lost weights.

A single event must not end a run. When an attempt at a round fails, the next attempt therefore leaves out the learners
that caused the failure and gets a new deadline. A round fails only if too few other learners remain: fewer than
`enough`, or by default fewer than half of the learners that are online.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from ..errors import TooFewReplies
from ._codec import DESCRIBE, EVALUATE, RECALL, to_weights
from ._data_schema import DataSchema
from ._learner_discovery import LONG_CALL_S, RETURN_S, LearnerDiscovery
from ._learner_requests import LEAST_S, LearnerAnswer, LearnerClient, RoundAnswers, RoundLimits, accept
from ._missing_learners import common_metrics, omissions
from ._model import COUNTED, DIED, LATE, REFUSED, Evaluated, Evaluation
from ._robust_metrics import medians
from ._training_state import GlobalModel
from ._update_collection import RoundInput, RoundResult, UpdateCollector
from ._weight_layout import ModelLayout, digest
from ._weight_serialization import Array, fault
from .privacy._privacy_requirements import PrivacyPolicy

SAMPLES = "samples"
"""The key by which `Learner.evaluate` returns its number of examples."""
EXTENSIONS = 3
"""How often a round gets a new deadline, because other learners can take over or because a message was lost."""
RETRY_S = 0.1
"""The pause before the same learners repeat a round, if `grace_s` is 0."""
GRACE_S = 1.0
"""How long a round waits for further learners to join, and the longest pause before a round is repeated."""
FAILURES = 2
"""A run with noise and sampling ends when every learner has failed this often since the last usable update."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The arguments of `Federation` that control a round."""

    name: str
    terms: RoundLimits
    sample: float
    policy: PrivacyPolicy
    robust: bool = False
    waits_for_all: bool = False

    @property
    def request_limits(self) -> RoundLimits:
        """The conditions that end a request to several learners."""
        return self.terms._replace(grace_s=math.inf) if self.waits_for_all else self.terms

    @property
    def thorough(self) -> bool:
        """Whether the first round waits for distant learners. Only a short `grace_s` turns this off."""
        return self.waits_for_all or self.terms.grace_s >= max(self.terms.deadline_s, LONG_CALL_S)

    @property
    def poisson(self) -> bool:
        """Whether each learner is drawn independently, as the amplification of privacy by sampling assumes."""
        return self.policy.noise is not None and self.policy.scheme is None and self.sample < 1

    @property
    def enough(self) -> int | None:
        """The updates that a round needs. With noise, no number is needed, because epsilon assumes a single draw."""
        if self.terms.enough is None or self.policy.noise is not None:
            return None
        return self.policy.most(self.terms.enough)

    @property
    def least(self) -> int:
        """The fewest learners that are drawn for a round."""
        return max(self.policy.least, self.enough or 0)


class Participants:
    """Runs training and evaluation requests on the learners of one coordinator.

    Args:
        settings: control a round.
        roster: tracks which learners are online.
        asker: sends the requests.

    Attributes:
        there: the learners that were online when the last attempt started.
        announcements: each learner's last reply to the roll call.
    """

    def __init__(self, settings: Settings, roster: LearnerDiscovery, asker: LearnerClient) -> None:
        self._settings = settings
        self._roster = roster
        self._asker = asker
        self._loop = asyncio.get_running_loop()
        self._failures = Counter[str]()
        self._failing: dict[str, str] = {}  # the learners whose last training gave no update, with the reason
        self.there: list[str] = []
        self.announcements = roster.announcements
        roster.idle = asker.idle

    @property
    def schema(self) -> DataSchema:
        """The columns and classes of the run, as far as they are known."""
        return self._asker.schema

    def _compare_schemas(self) -> None:
        self._asker.compare_schemas({name: self.announcements[name].data_schema for name in self.there})

    async def ready(self) -> list[str]:
        """Wait for enough learners. Raises `TooFewReplies`."""
        self.there = await self._roster.ready(*self._settings.terms)
        return self.there

    async def introduce(self, model: GlobalModel) -> GlobalModel:
        """Wait for the learners and `load` the first model. A plain list gets its names from the learners' models."""
        await self.ready()
        if not model.layout.names and (layout := await self._described(model.layout)).names:
            model = model.with_layout(layout)
        self.load(model)
        return model

    def load(self, model: GlobalModel, *, changed: bool = False) -> None:
        """Make all further requests about this model. With `changed`, the learners' copy of it is out of date."""
        self._asker.load(model.weights, model.number, model.layout, model.identity.frozen_hash, changed=changed)

    # -- training ------------------------------------------------------------------------------------------------------

    async def train(
        self,
        number: int,
        model: GlobalModel,
        collecting: UpdateCollector,
        rng: random.Random,
        *,
        learners: int,
        relayout: Callable[[Collection[int]], GlobalModel],
    ) -> RoundResult:
        """Make attempts at a round until one attempt brings new weights.

        Args:
            learners: the number of learners in the fixed divisor; 0 for the number that is there.
            relayout: turns these frozen arrays into trained arrays, and returns the new model.

        Raises:
            TooFewReplies: too few learners are there or could deliver an update.
        """
        settings, roster = self._settings, self._roster
        enough, grace_s, deadline_s = settings.terms
        ends_s = self._loop.time() + deadline_s
        failed: dict[str, str] = {}
        previous: RoundResult | None = None
        names: list[str] | None = None
        extensions = EXTENSIONS
        while True:
            if names is None:
                self.there = await roster.ready(enough, grace_s, max(LEAST_S, ends_s - self._loop.time()))
                names = self._draw(self._candidates(failed), rng)
            began_s = self._loop.time()
            found = await self._attempt(number, names, model, collecting, learners, ends_s)
            if found.thawed:  # the same learners repeat the round, and reuse their training
                model, ends_s = relayout(found.thawed), self._loop.time() + deadline_s
                continue
            self._note_failures(found, had_outage=roster.no_link_s >= began_s)
            if found.vector is not None and not self._all_fail(found):
                self._check_majority(number)
                return found
            names, news = None, {name: why for name, why in found.left_out.items() if why and name not in failed}
            failed |= {name: why for name, why in found.left_out.items() if why}
            others = bool(news) and len(set(roster.awake) - failed.keys()) >= settings.least
            if extensions and news and (others or self._was_lost(news)):
                ends_s, extensions = self._loop.time() + deadline_s, extensions - 1
            ends_s = max(ends_s, roster.no_link_s + deadline_s)
            hopeless = set(roster.awake) <= failed.keys() and not {LATE, DIED} & set(failed.values())
            if hopeless or found.vector is not None or self._loop.time() >= ends_s:
                if previous is not None and _was_cut_short(found, previous):
                    found = previous
                longer = ": raise deadline_s if they need longer" if LATE in found.left_out.values() else ""
                raise TooFewReplies(f"round {number} of federation {settings.name!r}: {found.why}{longer}")
            previous = found
            if not others:
                # They may still compute for an earlier coordinator, or start again.
                await asyncio.sleep(min(grace_s, GRACE_S) or RETRY_S)

    async def _attempt(
        self,
        number: int,
        names: list[str],
        model: GlobalModel,
        collecting: UpdateCollector,
        learners: int,
        ends_s: float,
    ) -> RoundResult:
        settings, roster, layout = self._settings, self._roster, model.layout
        self._compare_schemas()
        begun = RoundInput(
            number=number,
            names=names,
            expected=settings.sample * (learners or len(self.there)),
            at=layout.vector(model.weights),
            keys=roster.keys,
            layout=layout,
            may_be_empty=settings.poisson,  # another draw would make each learner more likely than `sample`
        )
        # With noise, `enough` does not end the round either, because one learner could then make others late.
        left_s = max(LEAST_S, ends_s - self._loop.time())
        terms = settings.request_limits._replace(enough=settings.enough, deadline_s=left_s)
        found = await collecting.collect(self._asker, begun, terms)
        roster.has_trained = True
        roster.note(found.outcomes)
        return found

    def _candidates(self, failed: Mapping[str, str]) -> list[str]:
        """Prefer the learners that have not failed in this round, and then those that were only late or away."""
        untried = [name for name in self.there if name not in failed]
        unbroken = [name for name in self.there if failed.get(name, LATE) in (LATE, DIED)]
        return next((names for names in (untried, unbroken) if len(names) >= self._settings.least), self.there)

    def _draw(self, names: list[str], rng: random.Random) -> list[str]:
        settings = self._settings
        if settings.poisson:
            return [name for name in names if rng.random() < settings.sample]
        size = settings.policy.most(max(settings.least, round(settings.sample * len(self.there))))
        return names if size >= len(names) else sorted(rng.sample(names, size))

    def _all_fail(self, found: RoundResult) -> bool:
        """Return whether the rounds have consisted of noise alone for so long that no learner seems to work."""
        if not self._settings.poisson or COUNTED in found.outcomes.values():
            self._failures.clear()
            return False
        self._failures.update(name for name, outcome in found.outcomes.items() if outcome != DIED)
        return all(self._failures[name] >= FAILURES for name in self.there)

    def _note_failures(self, found: RoundResult, *, had_outage: bool) -> None:
        """Remember who has failed, because a sampled round hears from only some learners.

        Only an outage of the broker excuses a late learner. Its last reply to the roll call may be older than the
        request, so that reply cannot show that the request was lost.
        """
        for name, outcome in found.outcomes.items():
            is_slow = outcome == LATE and self._settings.waits_for_all and not had_outage
            if is_slow or (outcome not in ("", COUNTED, LATE, DIED) and name not in found.excluded):
                self._failing[name] = found.details.get(name, outcome)
            else:
                self._failing.pop(name, None)

    def _check_majority(self, number: int) -> None:
        """Raise `TooFewReplies` if most learners fail, unless the program has said how many are enough.

        The round is not repeated, because a second sum of secure aggregation could be subtracted from the first.
        """
        failing = [f"{name}: {self._failing[name]}" for name in self.there if name in self._failing]
        if self._settings.terms.enough is None and 2 * len(failing) > len(self.there):
            raise TooFewReplies(
                f"round {number} of federation {self._settings.name!r}: {len(failing)} of {len(self.there)} learners "
                f"gave no update, so the model would lack most of the data ({'; '.join(failing)}). Fix these learners, "
                "raise deadline_s if they are late, or pass enough= to train without them"
            )

    def _was_lost(self, outcomes: Mapping[str, str]) -> bool:
        """Return whether a learner was late although it was last seen idle, so that a message may have been lost."""
        return any(outcome == LATE and not self._roster.announcements[name].works for name, outcome in outcomes.items())

    # -- evaluation ----------------------------------------------------------------------------------------------------

    async def evaluate(self, number: int) -> Evaluated:
        """Have all learners that are there evaluate the loaded weights."""
        roster, terms = self._roster, self._settings.request_limits
        self._compare_schemas()
        able = [name for name in self.there if roster.announcements[name].evaluates]
        asleep = roster.names.difference(roster.awake)
        names = [name for name in able if name not in asleep]
        answers, begun_s = RoundAnswers({}, {}, {}), self._loop.time()
        while names:
            steps = dict.fromkeys(names, b"")
            answers = await self._asker.ask(steps, number, EVALUATE, _check_samples, terms)
            roster.note(answers.outcomes)
            # A restart of the broker must not leave a round without the evaluation that `until` reads.
            outage = begun_s - RETURN_S <= roster.no_link_s and self._loop.time() < roster.no_link_s + RETURN_S
            lost = DIED in answers.outcomes.values() or (not answers.replies and self._was_lost(answers.outcomes))
            if not (lost and outage):
                break
            await asyncio.sleep(RETURN_S / 20)
        found = _evaluated(dict.fromkeys(able, LATE) | answers.outcomes, answers)
        if self._settings.robust:
            reports = {name: each.metrics for name, each in found.evaluations.items() if each.samples}
            found.update(medians(reports, roster.keys))
        return found

    # -- what the learners know of the model ---------------------------------------------------------------------------

    async def _described(self, layout: ModelLayout) -> ModelLayout:
        """Give a plain list the names and kinds on which more than half of the learners' own models agree."""
        names = [name for name in self.there if self._roster.announcements[name].has_model]
        if 2 * len(names) <= len(self.there):
            return layout
        answers = await self._asker.ask(dict.fromkeys(names, b""), 0, DESCRIBE, accept, self._settings.request_limits)
        self._roster.note(answers.outcomes)
        agreeing: dict[frozenset[tuple[str, str]], list[ModelLayout]] = {}
        for _, answer in sorted(answers.replies.items()):
            with suppress(ValueError):
                own = ModelLayout.from_json(answer.reply.layout)
                agreeing.setdefault(frozenset(zip(own.names, own.kinds, strict=True)), []).append(own)
        majority = max(agreeing.values(), key=len, default=list[ModelLayout]())
        if 2 * len(majority) <= len(self.there) - len(names) + len(answers.replies):
            return layout
        adopted = Counter(layout.adopt(own) for own in majority)
        return max(adopted, key=lambda each: (bool(each.names), adopted[each]))

    async def recall(self, layout: ModelLayout) -> tuple[int, list[Array]] | None:
        """Return the round and the shared arrays that most learners still have of the saved run, if any."""
        names = await self.ready()
        answers = await self._asker.ask(dict.fromkeys(names, b""), 0, RECALL, accept, self._settings.request_limits)
        votes, models = Counter[tuple[int, bytes]](), dict[tuple[int, bytes], list[Array]]()
        for answer in answers.replies.values():
            with suppress(ValueError):
                shared = to_weights(answer.reply.weights, answer.data)
                if answer.reply.HasField("weights") and not fault(shared, layout.shared_forms):
                    key = answer.reply.version, digest(shared)
                    votes[key] += 1
                    models[key] = shared
        best = max(votes, key=lambda key: (votes[key], key), default=None)
        return None if best is None else (best[0], models[best])


def _check_samples(_name: str, answer: LearnerAnswer) -> tuple[str, str]:
    samples = answer.reply.metrics.get(SAMPLES, 0.0)
    if not 0 <= samples < math.inf:
        return REFUSED, f"evaluate returned samples={samples}. Return the number of examples."
    return COUNTED, ""


def _evaluated(outcomes: Mapping[str, str], answers: RoundAnswers) -> Evaluated:
    """Weight each learner by the samples of its evaluation, else of its last training, else by the others' mean."""
    known: dict[str, float] = {}
    for name, (reply, _) in answers.replies.items():
        if SAMPLES in reply.metrics:
            known[name] = reply.metrics[SAMPLES]
        elif reply.samples:
            known[name] = reply.samples
    usual = _mean([samples for samples in known.values() if samples])
    expected = common_metrics(set(reply.metrics) - {SAMPLES} for reply, _ in answers.replies.values())
    found: dict[str, Evaluation] = {}
    for name, outcome in sorted(outcomes.items()):
        if name in answers.replies:
            metrics = {
                key: value for key, value in sorted(answers.replies[name].reply.metrics.items()) if key != SAMPLES
            }
            samples = known.get(name, usual)
            found[name] = Evaluation(outcome, metrics, samples, omissions(metrics, expected) if samples else "")
        else:
            found[name] = Evaluation(outcome, detail=answers.details.get(name, ""))
    return Evaluated(found)


def _mean(samples: Sequence[float]) -> float:
    return sum(samples) / len(samples) if samples else 1


def _was_cut_short(last: RoundResult, previous: RoundResult) -> bool:
    """Return whether the deadline has made learners late that had answered, which hides why the round has failed."""
    late = {name for name, outcome in last.outcomes.items() if outcome == LATE}
    return late <= previous.outcomes.keys() and any(previous.outcomes[name] not in (LATE, DIED) for name in late)

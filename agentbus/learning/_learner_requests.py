"""Send a coordinator's requests to its learners, and decide when a round has waited long enough."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache, cached_property
from hashlib import sha256
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from .._concurrency._tasks import cancel_and_wait, spawn
from ..errors import AgentBusError, Busy, Closed, DeadlineExceeded, NoResponders, NotConnected, Refused
from ._codec import DESCRIBE, PREPARE, RECALL, Freight, LearnReply, LearnRequest, from_weights
from ._data_schema import DataSchema, complete_schema, refusal_text, schema_difference
from ._model import COUNTED, DIED, DUPLICATE_NAME, LATE, NOT_FINITE, REFUSED, WRONG_SHAPE
from ._weight_layout import ModelLayout, digest
from ._weight_serialization import Bytes, Weights, packed
from ._weight_transfer import INLINE_BYTES, WeightServer

if TYPE_CHECKING:
    from ..runtime._node import Node


class RoundLimits(NamedTuple):
    """The conditions that end a round.

    Attributes:
        enough: how many updates are enough; None for all.
        grace_s: how many more seconds the other learners get after that.
        deadline_s: the longest time that the round may take, in seconds.
    """

    enough: int | None
    grace_s: float
    deadline_s: float


class RoundTracker:
    """Records the outcome of each learner in a round. No I/O.

    The round is over when every learner has an outcome, `grace_s` after `enough` learners have answered, or at the
    deadline.

    Args:
        names: the learners. No learner joins later.
        terms: the conditions that end the round.
        now: the time on a monotonic clock, in seconds.
    """

    def __init__(self, names: Iterable[str], terms: RoundLimits, now: float) -> None:
        self._outcomes: dict[str, str] = dict.fromkeys(sorted(names), "")
        self._enough = len(self._outcomes) if terms.enough is None else terms.enough
        self._grace_s = terms.grace_s
        self.ends_s = now + terms.deadline_s
        """The latest time at which the round ends."""

    @property
    def outcomes(self) -> Mapping[str, str]:
        """The outcome of each learner by name; an empty string while it is pending."""
        return self._outcomes

    def hear(self, name: str, outcome: str, now: float) -> bool:
        """Record an outcome. Return False, and ignore it, if the learner has an outcome or the round is over."""
        if self._outcomes.get(name) != "" or now >= self.ends_s:
            return False
        self._outcomes[name] = outcome
        if outcome == COUNTED and sum(each == COUNTED for each in self._outcomes.values()) == self._enough:
            self.ends_s = min(self.ends_s, now + self._grace_s)
        return True

    def over(self, now: float) -> bool:
        """Return whether the round has nothing left to wait for."""
        return now >= self.ends_s or all(self._outcomes.values())

    def close(self) -> None:
        """End the round, and mark all pending learners as late."""
        self._outcomes = {name: outcome or LATE for name, outcome in self._outcomes.items()}


LEAST_S = 0.001
"""The minimum time left for a round, in seconds, so that the round still ends by its own rules."""
SLOWEST_BYTES_PER_S = 25_000
"""A step of secure aggregation counts as lost only after the time that it needs on a line of this speed."""


class LearnerAnswer(NamedTuple):
    """A learner's reply and its payload: weights, a compressed change, or a step of secure aggregation."""

    reply: LearnReply
    data: Bytes


AnswerCheck = Callable[[str, LearnerAnswer], tuple[str, str]]
"""Validates a learner's answer, and returns its outcome and a detail."""


class RoundAnswers(NamedTuple):
    """The result of one request to several learners.

    Attributes:
        replies: the answers that count, by name.
        outcomes: the outcome of each learner.
        details: the reason for each answer that does not count.
    """

    replies: dict[str, LearnerAnswer]
    outcomes: dict[str, str]
    details: dict[str, str]


class _PackedWeights:
    """Arrays for the learners. They are packed when the first learner needs them.

    Args:
        sparse: whether to leave out arrays of zeros, such as half of a new LoRA adapter. The learner needs the layout.
    """

    def __init__(self, depot: WeightServer, weights: Weights, *, sparse: bool = False) -> None:
        self._depot = depot
        self._all = weights
        self._zeros = {place for place, each in enumerate(weights) if sparse and not each.any()}
        self._weights = [each for place, each in enumerate(weights) if place not in self._zeros]
        self._freight: Freight | None = None
        self.large = sum(each.nbytes for each in self._weights) > INLINE_BYTES

    @cached_property
    def hash(self) -> bytes:
        """The hash of the arrays."""
        return digest(self._all)

    def added_to(self, request: LearnRequest) -> LearnRequest:
        """Return a copy of the request with the arrays, or with the place where a learner fetches them."""
        full = LearnRequest(weights=from_weights(self._weights), zero_arrays=sorted(self._zeros))
        full.MergeFrom(request)
        if self.large:
            self._freight = self._freight or self._depot.offer(packed(self._weights))
            full.freight.CopyFrom(self._freight)
        else:
            full.weights.data = bytes(packed(self._weights))
        return full

    def withdraw(self) -> None:
        if self._freight is not None:
            self._depot.withdraw(self._freight)
            self._freight = None


class _RequestVariants(NamedTuple):
    """One request for many learners, in a variant without the weights and a variant with them."""

    bare: LearnRequest
    full: Callable[[], LearnRequest]
    large: bool


class LearnerClient:
    """Sends the requests of one run, and remembers which weights each learner has so that they are sent only once.

    Args:
        node: sends the requests.
        about: the fields that all requests share, such as the federation, the run and the plan.
        duplicates: a live view of the names that several learners use. Requests to these names are refused.
    """

    def __init__(self, node: Node, about: LearnRequest, duplicates: Collection[str]) -> None:
        self._node = node
        self._about = about
        self._duplicates = duplicates
        self._differences: dict[str, str] = {}  # how each learner's schema differed at the last comparison
        self._depot = node.bus.shared(WeightServer)
        self._whole = self._shared = _PackedWeights(self._depot, [])
        self._layout = ModelLayout((), (), ())
        self._set_up = LearnRequest()
        self._have: dict[str, int] = {}
        self._asked_about: dict[str, int] = {}  # the version in the last request to each learner
        self._changed = False
        self._open: dict[str, asyncio.Task[LearnerAnswer]] = {}
        self._moved_s: dict[str, float] = {}

    @property
    def schema(self) -> DataSchema:
        """The columns and classes that the requests require of a learner."""
        return dict(self._about.data_schema)

    def compare_schemas(self, schemas: Mapping[str, DataSchema]) -> None:
        """Complete `schema` from the learners' schemas, and log each learner that differs from it."""
        schema = complete_schema(self.schema, list(schemas.values()))
        self._about.data_schema.update(schema)
        differences = {name: schema_difference(own, schema) for name, own in schemas.items() if own}
        for name, difference in differences.items():
            if difference and difference != self._differences.get(name):
                self._node.log.warning(
                    f"a learner is left out because it has {difference}",
                    federation=self._about.federation,
                    learner=name,
                )
        self._differences |= differences

    def _refuse_other_schemas(self, answers: RoundAnswers) -> None:
        """Compare the schemas in the replies, because a custom learner knows its schema only after `fit`."""
        schemas = {name: reply.data_schema for name, (reply, _) in sorted(answers.replies.items()) if reply.data_schema}
        self.compare_schemas(schemas)
        for name in schemas:
            if difference := self._differences[name]:
                answers.outcomes[name] = REFUSED
                answers.details[name] = refusal_text(difference)
                del answers.replies[name]

    def idle(self, name: str, since_s: float) -> None:
        """Repeat the open request to a learner that has been idle since `since_s`, if it was sent before that time.

        The request or its reply was then lost, because the connection was down or the learner has restarted.
        """
        if name in self._open and self._moved_s[name] < since_s:
            self._open[name].cancel()

    def load(
        self,
        weights: Weights,
        version: int,
        layout: ModelLayout,
        frozen_hash: bytes,
        *,
        changed: bool = False,
    ) -> None:
        """Make all further requests about these weights, which are the result of round `version`.

        Args:
            layout: the layout of `weights`.
            frozen_hash: the hash of the frozen arrays.
            changed: whether learners may hold other weights under the same version, so that each must receive these.
        """
        self.close()
        # A round that is repeated with another layout keeps its version.
        self._changed = changed or (self._changed and version == self._about.version)
        if changed:
            self._have = {}
        self._about.version = version
        if layout != self._layout or frozen_hash != self._set_up.frozen_hash:
            self._layout, self._set_up, self._have = layout, _set_up(self._about, layout, frozen_hash), {}
        self._whole = self._shared = _PackedWeights(self._depot, weights)
        if len(layout.shared) < len(weights):
            self._shared = _PackedWeights(self._depot, layout.pick(weights), sparse=True)

    def close(self) -> None:
        """Stop offering weights to the learners."""
        self._whole.withdraw()
        self._shared.withdraw()

    async def ask(
        self,
        steps: Mapping[str, bytes],
        number: int,
        kind: int,
        judge: AnswerCheck,
        terms: RoundLimits,
        *,
        fits: bool = False,
        scheme: str = "",
        two_sums: bool = False,
    ) -> RoundAnswers:
        """Send a request to several learners at once.

        When `RoundTracker` ends the round, pending requests are cancelled.

        Args:
            steps: the learners, each with its own message of secure aggregation.
            number: the number of the round.
            kind: the kind of request.
            judge: validates each answer.
            terms: the conditions that end the round.
            fits: whether the learners train in this step of secure aggregation.
            scheme: the kind of secure aggregation, in its first step only.
            two_sums: whether the scheme sums statistics and counters separately.
        """
        about = LearnRequest(round=number, kind=kind, fits=fits, scheme=scheme)  # pyright: ignore[reportArgumentType]
        about.MergeFrom(self._about)
        about.two_sums = two_sums
        question = self._question(about)
        loop = asyncio.get_running_loop()
        tracker = RoundTracker(steps, terms, loop.time())
        answers = RoundAnswers({}, {}, {})
        asked: dict[asyncio.Task[LearnerAnswer], str] = {}
        repeated: set[str] = set()

        def begin(name: str) -> asyncio.Task[LearnerAnswer]:
            left_s = max(LEAST_S, tracker.ends_s - loop.time())
            asking = self._one(name, question, steps[name], left_s)
            task = spawn(asking, f"ask the learner {name}", expected=AgentBusError)
            asked[task], self._open[name], self._moved_s[name] = name, task, loop.time()
            return task

        open_ = {begin(name) for name in steps}
        try:
            while not tracker.over(loop.time()):
                wait_s = max(0.0, tracker.ends_s - loop.time())
                ended, open_ = await asyncio.wait(open_, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                for task in sorted(ended, key=asked.__getitem__):
                    name = asked[task]
                    if task.cancelled():
                        open_.add(begin(name))
                        continue
                    error = task.exception()
                    if isinstance(error, Closed) or not isinstance(error, AgentBusError | None):
                        raise error
                    if isinstance(error, DeadlineExceeded) and name not in repeated and not tracker.over(loop.time()):
                        # The learner's process has ended. Unless it has restarted, the next request fails at once.
                        repeated.add(name)
                        open_.add(begin(name))
                        continue
                    outcome, detail = judge(name, task.result()) if error is None else _fate(error)
                    if tracker.hear(name, outcome, loop.time()):
                        if outcome == COUNTED:
                            answers.replies[name] = task.result()
                        elif detail:
                            answers.details[name] = detail
        finally:
            self._open = {}
            await cancel_and_wait(*asked)
        tracker.close()
        answers.outcomes.update(tracker.outcomes)
        self._refuse_other_schemas(answers)
        return answers

    def _question(self, about: LearnRequest) -> _RequestVariants:
        """Return the request without and with the shared arrays."""
        if about.kind in (DESCRIBE, RECALL):  # these requests need no model
            return _RequestVariants(about, lambda: about, large=False)
        keyed = LearnRequest(layout_key=self._set_up.layout_key)
        keyed.MergeFrom(about)
        return _RequestVariants(keyed, cache(lambda: self._shared.added_to(keyed)), self._shared.large)

    async def _one(self, name: str, question: _RequestVariants, step: bytes, timeout_s: float) -> LearnerAnswer:
        if name in self._duplicates:  # The broker would give each request to one of them at random.
            raise Refused(DUPLICATE_NAME)
        loop = asyncio.get_running_loop()

        async def request(message: LearnRequest, step: bytes = b"") -> LearnReply:
            # A learner reports that it is idle while its node downloads a large step, such as an encrypted sum.
            self._moved_s[name] = loop.time() + len(step) / SLOWEST_BYTES_PER_S
            found = await self._node.request(_with(message, step), LearnReply, to=name, timeout_s=timeout_s)
            self._moved_s[name] = loop.time()
            return found

        version, have = question.bare.version, self._have.get(name)
        # An interrupted request may have delivered large weights, and a new learner needs the layout first.
        repeated = self._asked_about.get(name) == version
        self._asked_about[name] = version
        bare_first = (
            have == version or (question.large and repeated) or (have is None and bool(question.bare.layout_key))
        )
        # A new learner of a fine-tuning often has the shared arrays, from its own model or from an earlier call.
        may_have = have is None and bool(question.bare.layout_key and self._layout.frozen)
        if self._changed and have != version:
            bare_first = may_have = False
        bare = _with_hash(question.bare, self._shared.hash) if may_have else question.bare
        reply = await request(bare if bare_first else question.full(), step)
        if reply.lacks_layout:
            prepared = await request(self._set_up)
            if prepared.other_frozen_arrays:
                self._node.log.warning(
                    "the frozen arrays of a learner differ from the coordinator's, so they are sent to it once",
                    federation=self._about.federation,
                    learner=name,
                )
            if prepared.lacks_weights:
                await request(self._whole.added_to(self._set_up))
            if may_have:
                reply = await request(bare, step)
        if reply.lacks_layout or reply.lacks_weights:
            reply = await request(question.full(), step)
        if reply.lacks_layout:
            raise Busy(f"{name!r} was restarted during the round")
        self._have[name] = version
        if reply.HasField("freight"):
            self._moved_s[name] = inf  # A learner is idle during the download, which detects its own losses.
            # The download needs no timeout, because the end of the round cancels this task.
            return LearnerAnswer(reply, await self._depot.fetch(reply.freight, self._node.port))
        return LearnerAnswer(reply, reply.weights.data or reply.change or reply.step)


def _set_up(about: LearnRequest, layout: ModelLayout, frozen_hash: bytes) -> LearnRequest:
    """Return the request that prepares a learner. A plain list needs none, because its types determine its layout."""
    if not layout.names and len(layout.shared) == len(layout.forms):
        return LearnRequest()
    text = layout.to_json()
    return LearnRequest(
        federation=about.federation,
        training=about.training,
        kind=PREPARE,
        layout=text,
        frozen_hash=frozen_hash,
        layout_key=sha256(f"{about.training} {text}".encode() + frozen_hash).digest()[:16],
    )


def _with(request: LearnRequest, step: bytes) -> LearnRequest:
    if not step:
        return request
    own = LearnRequest()
    own.CopyFrom(request)
    own.step = step
    return own


def _with_hash(request: LearnRequest, shared_hash: bytes) -> LearnRequest:
    own = LearnRequest(shared_hash=shared_hash)
    own.MergeFrom(request)
    return own


def accept(_name: str, _answer: LearnerAnswer) -> tuple[str, str]:
    """A `AnswerCheck` that counts every reply."""
    return COUNTED, ""


def _fate(error: BaseException) -> tuple[str, str]:
    """Convert the error of a request into an outcome and a detail."""
    text = str(error)
    if isinstance(error, Busy):
        return LATE, text
    if isinstance(error, NoResponders | DeadlineExceeded | NotConnected):
        return DIED, text
    if isinstance(error, Refused) and text in (NOT_FINITE, WRONG_SHAPE):
        return text, ""
    return REFUSED, text

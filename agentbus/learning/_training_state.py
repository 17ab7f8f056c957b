"""The state of a training across the calls of `Federation.rounds`, and its relation to saved runs. No I/O.

A program may call `rounds` several times, and each call is one saved run. When the program is started again, its calls
are compared in order with the calls that the saved run records. A call that was completed yields nothing, the
interrupted call continues, and any difference is an error.

Between two calls, the saved run counts as finished. A second copy of the program that starts then begins its own
training instead of becoming a standby. The two programs take turns as the active coordinator, and each ends with its
own weights and privacy loss. If one dies during a call, the survivor overwrites the dead program's saved run, logs a
warning, and adds the dead program's privacy loss to its own account.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from ..errors import ConfigurationError
from ._data_schema import DataSchema
from ._run_identity import RoundsCall, RunIdentity, plan_difference, setting_differences, shape_difference
from ._weight_layout import ModelLayout, digest
from ._weight_serialization import Array, Vector, Weights, forms, shaped
from .privacy._epsilon_accounting import UNKNOWN, Account
from .standby._model import Record, Relation, Saved


@dataclass(frozen=True, slots=True)
class GlobalModel:
    """The model after one round.

    Attributes:
        number: the round, counted within the present run; 0 before its first round.
        weights: all arrays.
        server: the state of the server optimizer.
        identity: the program that has made the model.
    """

    number: int
    weights: list[Array]
    server: tuple[Vector, ...]
    identity: RunIdentity

    @property
    def layout(self) -> ModelLayout:
        """The names, kinds and shapes of the arrays."""
        return self.identity.layout

    def with_layout(self, layout: ModelLayout) -> GlobalModel:
        """Return the same model with other names or kinds."""
        server = tuple(layout.convert(each, self.layout) for each in self.server)
        identity = replace(self.identity, layout=layout, frozen_hash=layout.frozen_hash(self.weights))
        return GlobalModel(self.number, self.weights, server, identity)

    def saved(self, account: Account | None, *, finished: bool = False) -> Saved:
        """Return what is stored after a round, which excludes the frozen arrays."""
        frozen = set(self.layout.frozen)
        weights = [each for place, each in enumerate(self.weights) if place not in frozen]
        return Saved(self.number, weights, self.server, finished, self.identity, account)


class Stage(NamedTuple):
    """One call of `Federation.rounds`.

    Attributes:
        place: the position among the program's calls, from 0.
        call: its plan.
        rounds: the number of rounds that it asks for.
    """

    place: int
    call: RoundsCall
    rounds: int


class TrainingState:
    """The progress of one `Federation`, across all its calls of `rounds`.

    Args:
        name: the federation's name.
        start: the start weights.
        layout: their layout.
        settings: the settings that belong to the identity of a run.
        noisy: whether the training needs a privacy account.
        schema: the columns and classes of the start weights.

    Attributes:
        start: the model before the first round.
        model: the present model.
        account: the privacy that the training has spent; None without noise.
        joined: the training that this federation has made progress in; 0 before that.
        stored_frozen: the training and the hash of the frozen arrays that this federation has stored.
    """

    def __init__(
        self,
        name: str,
        start: list[Array],
        layout: ModelLayout,
        settings: Mapping[str, str],
        noisy: bool,
        schema: DataSchema,
    ) -> None:
        identity = RunIdentity(
            start_hash=digest(start),
            start_layout=layout,
            settings=settings,
            layout=layout,
            frozen_hash=layout.frozen_hash(start),
            data_schema=schema,
        )
        self._name = name
        self._last: Stage | None = None  # the last call that has made progress
        self._ended = False
        self._written = (0, 0)  # the training and the number of calls in the last record that this object has claimed
        self.start = self.model = GlobalModel(0, start, (), identity)
        self.account = Account() if noisy else None
        self.joined = 0
        self.stored_frozen: tuple[int, bytes] = (0, b"")

    def next_stage(self, plan: str, rounds: int) -> Stage:
        """Describe a new call. A call that repeats the plan of an unfinished call takes the place of that call."""
        call, last = RoundsCall.of(plan), self._last
        if last is None:
            return Stage(0, call, rounds)
        return Stage(last.place + (self._ended or last.call.plan_hash != call.plan_hash), call, rounds)

    def is_ahead(self, stage: Stage) -> bool:
        """Return whether an earlier call has loaded a saved model that already includes rounds of this call."""
        return self._ended and self.model.identity.call_count > stage.place

    def claim(self, model: GlobalModel) -> None:
        """Take the model with which this coordinator starts to work."""
        self.model, self._written = model, (model.identity.training, model.identity.call_count)

    def advance(self, stage: Stage, model: GlobalModel, *, ended: bool) -> None:
        """Take a model that this call has made, or has received from another coordinator."""
        self.model, self.joined, self._last, self._ended = model, model.identity.training, stage, ended

    # -- saved runs ----------------------------------------------------------------------------------------------------

    def relate(self, stage: Stage, record: Record) -> Relation:
        """Return how a record relates to this call. Raises `ConfigurationError` if the record is in its way."""
        saved = record.identity
        if not record.has_progress and not (record.finished and record.forms):
            return Relation.UNRELATED
        if saved is None:  # A stored run of version 0.1 has only the shapes.
            shapes = shape_difference(record.forms[: record.weights], self.start.layout.forms)
            self._refuse(record, [shapes, _too_few_rounds(stage, record.number)])
            return Relation.SAME
        if self.is_foreign(record):
            # A copy of this program that starts between two calls finds a finished run, and begins its own training.
            if not record.finished:
                self._refuse(record, self._program_differences(stage, saved))
            return Relation.UNRELATED
        if saved.call_count <= stage.place:
            return Relation.UNRELATED if record.finished else Relation.SAME  # a loop was left, and the plan changes
        self._compare(stage, record, saved)
        return Relation.LATER if saved.call_count > stage.place + 1 else Relation.SAME

    def is_foreign(self, record: Record) -> bool:
        """Return whether a record belongs to a training other than the one that this federation has joined."""
        return record.identity is not None and self.joined not in (0, record.training)

    def _program_differences(self, stage: Stage, saved: RunIdentity) -> list[str]:
        """Compare the settings, and the plans of all calls that both trainings have reached."""
        own = self.model.identity.with_call(stage.place, stage.call)
        pairs = ((saved.call(place), call) for place, call in enumerate(own.calls, own.call_count - len(own.calls)))
        plans = (plan_difference(theirs, ours) for theirs, ours in pairs if theirs)
        return [*setting_differences(saved, self.start.identity), next(filter(None, plans), "")]

    def check_stand_by(self, stage: Stage, record: Record) -> None:
        """Compare this call with a living coordinator's run, even if that run has not completed a round yet."""
        if record.identity is not None and not record.finished and not self.is_foreign(record):
            self._compare(stage, record, record.identity)

    def _compare(self, stage: Stage, record: Record, saved: RunIdentity) -> None:
        if (saved.training, saved.call_count) != self._written:
            found = list(setting_differences(saved, self.start.identity))
            if (call := saved.call(stage.place)) is not None:
                found += plan_difference(call, stage.call), _too_few_rounds(stage, call.rounds)
            self._refuse(record, found)

    def _refuse(self, record: Record, differences: list[str]) -> None:
        if found := "; ".join(filter(None, differences)):
            raise ConfigurationError(
                f"The federation {self._name!r} has a saved run at round {record.number} that differs from this "
                f"program: {found}. Start the program that made the run, or give the run up with "
                f"Federation(..., restart=True) or `agentbus learning drop {self._name} --realm REALM`."
            )

    def restored(self, saved: Saved, frozen: Weights) -> GlobalModel | None:
        """Return the model of a saved run, or None if these are not its frozen arrays."""
        identity = saved.identity
        assert identity is not None
        places = set(identity.layout.frozen)
        if len(frozen) != len(places) or (places and digest(frozen) != identity.frozen_hash):
            return None
        arrays = iter(frozen), iter(saved.weights)
        weights = [next(arrays[place not in places]) for place in range(len(identity.layout.forms))]
        return GlobalModel(saved.number, weights, saved.server, identity)

    def upgraded(self, saved: Saved, before: GlobalModel) -> GlobalModel:
        """Return the model of a run that version 0.1 has saved. Its privacy is unknown."""
        layout, whole = before.layout, before.layout.whole()
        weights = list(saved.weights)
        if forms(weights) != layout.forms:
            weights = shaped(whole.vector(weights), before.weights)
        identity = replace(
            before.identity,
            calls=(*before.identity.calls[:-1], before.identity.calls[-1]._replace(rounds=saved.number)),
            frozen_hash=layout.frozen_hash(weights),
            rounds=before.identity.rounds + saved.number,
        )
        self.account = self.account and self.account.plus(UNKNOWN)
        return GlobalModel(saved.number, weights, tuple(layout.convert(each, whole) for each in saved.server), identity)


def _too_few_rounds(stage: Stage, made: int) -> str:
    if stage.rounds >= made:
        return ""
    return f"the saved run has completed {made} rounds, and this program asks for only {stage.rounds}"

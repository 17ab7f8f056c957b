"""The immutable values that describe a saved run."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from ...errors import CheckpointInvalid
from .._run_identity import RunIdentity
from .._weight_serialization import Array, Forms, Vector, Weights, forms, unpack
from ..privacy._epsilon_accounting import Account


class Relation(Enum):
    """How a stored record relates to a call of `Federation.rounds`."""

    UNRELATED = auto()
    """The record has nothing that the call could continue."""
    SAME = auto()
    """The call continues the record, or takes its result if the run has finished."""
    LATER = auto()
    """The record is from a later call of the same program, so this call has already been completed."""


@dataclass(frozen=True, slots=True)
class Saved:
    """The state that a coordinator leaves to its successor.

    Attributes:
        number: the last completed round, from 1.
        weights: the model after that round. Frozen arrays are stored separately.
        server: the state of the server optimizer.
        finished: whether the run has ended.
        identity: the program that the run belongs to; None in stored runs of version 0.1.
        account: the privacy that the training has spent; None without noise.
    """

    number: int
    weights: Weights
    server: tuple[Vector, ...] = ()
    finished: bool = False
    identity: RunIdentity | None = None
    account: Account | None = None

    @property
    def arrays(self) -> list[Array]:
        """The weights, followed by the state of the server optimizer."""
        return [*self.weights, *self.server]


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A `Saved` state in its stored form.

    Attributes:
        run: grows by one with each run of the federation, from 1.
        token: the fencing token of the writer's lease.
        number: the last completed round; 0 before the first.
        finished: whether the run has ended.
        forms: the type and shape of each array.
        weights: how many of the arrays are weights.
        data: the numbers of all arrays.
        content: the content address of the numbers, if they are too large for `data`.
        identity: the program that the run belongs to; None in stored runs of version 0.1.
        account: the privacy that the training had spent when the record was written; None without noise.
    """

    run: int = 0
    token: int = 0
    number: int = 0
    finished: bool = False
    forms: Forms = ()
    weights: int = 0
    data: bytes = b""
    content: str = ""
    identity: RunIdentity | None = None
    account: Account | None = None

    @property
    def training(self) -> int:
        """The training that the run belongs to; 0 if it is unknown."""
        return 0 if self.identity is None else self.identity.training

    @property
    def has_progress(self) -> bool:
        """Whether a round or an earlier call of the training was completed."""
        return self.number > 0 or (self.identity is not None and self.identity.call_count > 1)


def record_of(saved: Saved, *, run: int, token: int, data: bytes = b"", content: str = "") -> Record:
    """Convert a state into a record. The caller passes the numbers as `data` or `content`."""
    return Record(
        run=run,
        token=token,
        number=saved.number,
        finished=saved.finished,
        forms=forms(saved.arrays),
        weights=len(saved.weights),
        data=data,
        content=content,
        identity=saved.identity,
        account=saved.account,
    )


def saved_of(record: Record, data: bytes) -> Saved:
    """Convert a record and its numbers into a state with read-only arrays. Raises `CheckpointInvalid`."""
    try:
        arrays = unpack(record.forms, data)
    except (TypeError, ValueError) as error:
        raise CheckpointInvalid(f"the weights that were saved after round {record.number}: {error}") from None
    weights, server = arrays[: record.weights], tuple(arrays[record.weights :])
    return Saved(record.number, weights, server, record.finished, record.identity, record.account)

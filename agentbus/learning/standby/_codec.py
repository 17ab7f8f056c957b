"""Convert the record of a saved run to stored bytes and back."""

from __future__ import annotations

from google.protobuf.message import DecodeError

from ...errors import CheckpointInvalid
from ...wire.v1.learning_state_pb2 import LearningState
from .._run_identity import RoundsCall, RunIdentity
from .._weight_layout import ModelLayout
from .._weight_serialization import Form
from ..privacy._epsilon_accounting import Account, Release
from ._model import Record


def encode(record: Record) -> bytes:
    """Encode a record for storage."""
    return LearningState(
        run=record.run,
        token=record.token,
        number=record.number,
        finished=record.finished,
        forms=[LearningState.Form(dtype=dtype, shape=shape) for dtype, shape in record.forms],
        weights=record.weights,
        data=record.data,
        content=record.content,
        identity=record.identity and _from_identity(record.identity),
        account=record.account and _from_account(record.account),
    ).SerializeToString()


def decode(value: bytes, what: str) -> Record:
    """Decode a stored record. Raises `CheckpointInvalid`, whose message starts with `what`."""
    try:
        read = LearningState.FromString(value)
        identity = _to_identity(read.identity) if read.HasField("identity") else None
    except DecodeError, ValueError:
        raise CheckpointInvalid(f"{what}: it is not the state of a federation") from None
    return Record(
        run=read.run,
        token=read.token,
        number=read.number,
        finished=read.finished,
        forms=tuple(Form(each.dtype, tuple(each.shape)) for each in read.forms),
        weights=read.weights,
        data=read.data,
        content=read.content,
        identity=identity,
        account=_to_account(read.account) if read.HasField("account") else None,
    )


def _from_identity(identity: RunIdentity) -> LearningState.Identity:
    return LearningState.Identity(
        training=identity.training,
        start_hash=identity.start_hash,
        start_layout=identity.start_layout.to_json(),
        settings=identity.settings,
        calls=[
            LearningState.Call(plan_hash=hashed, plan=plan, rounds=rounds) for hashed, plan, rounds in identity.calls
        ],
        call_count=identity.call_count,
        layout="" if identity.layout == identity.start_layout else identity.layout.to_json(),
        frozen_hash=identity.frozen_hash,
        rounds=identity.rounds,
        data_schema=identity.data_schema,
    )


def _to_identity(read: LearningState.Identity) -> RunIdentity:
    start = ModelLayout.from_json(read.start_layout)
    return RunIdentity(
        training=read.training,
        start_hash=read.start_hash,
        start_layout=start,
        data_schema=dict(read.data_schema),
        settings=dict(sorted(read.settings.items())),
        calls=tuple(RoundsCall(each.plan_hash, each.plan, each.rounds) for each in read.calls),
        call_count=read.call_count,
        layout=ModelLayout.from_json(read.layout) if read.layout else start,
        frozen_hash=read.frozen_hash,
        rounds=read.rounds,
    )


def _from_account(account: Account) -> LearningState.Account:
    releases = [LearningState.Release(sigma=sigma, sample=sample, count=n) for sigma, sample, n in account.releases]
    return LearningState.Account(training=account.training, learners=account.learners, releases=releases)


def _to_account(read: LearningState.Account) -> Account:
    releases = tuple(Release(each.sigma, each.sample, each.count) for each in read.releases)
    return Account(read.training, read.learners, releases)

"""Describes the state of a turn for operators, with few reads of its journal."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from .._text._secret_masking import mask_credentials
from ..errors import TurnCancelled
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import stream_of
from ._addresses import TurnAddress
from ._codec import FailedTurn, TurnReceipt, TurnRecord, decode
from ._failed_turns import describe_error
from ._journal_values import number_of
from ._journal_writer import key_of
from ._machine import CallOutage, Entry, TurnClaimed, TurnEnded, TurnRetried
from ._parked_turns import wait_key
from ._submitted_events import SubmittedEvent

UNFINISHED = ("waiting", "running")


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnSummary:
    """One turn.

    Attributes:
        id, method: Empty if the stored journal lacks them, as those of version 0.4.0 do. A waiting turn may lack both.
        chosen_id: The id of `Node.submit`, or the result of a ``durable=`` function.
        state: See `TurnState.status`.
        activity: See `Timeline.activity`.
        changed_s: The time of the journal's last write.
        failed: The turn's record, while the turn is listed as failed.
        address: Set for a submitted request that no host has accepted. Such a turn has no journal yet.
    """

    agent: str
    id: str
    method: str = ""
    chosen_id: str = ""
    state: str
    activity: str = ""
    changed_s: float
    error: str = ""
    failed: FailedTurn | None = None
    address: TurnAddress | None = None

    def __post_init__(self) -> None:
        object.__setattr__(self, "error", mask_credentials(self.error))


def summarize_failed(failed: FailedTurn) -> TurnSummary:
    """Describe a turn that is listed as failed. Its journal may be gone."""
    return TurnSummary(
        agent=failed.agent,
        id=failed.id,
        method=failed.behavior,
        chosen_id=failed.chosen_id,
        state="failed",
        changed_s=failed.failed_s,
        error=failed.error,
        failed=failed,
    )


def summarize_submitted(address: TurnAddress, event: SubmittedEvent) -> TurnSummary:
    """Describe a turn whose request still waits in the log."""
    return TurnSummary(
        agent=address.agent,
        id=event.turn,
        method=address.method,
        chosen_id=address.id,
        state="waiting",
        changed_s=event.stored_s,
        address=address,
    )


class Progress(NamedTuple):
    """What the last value of a journal shows. `end` is the state of a turn that has ended."""

    end: str = ""
    activity: str = ""
    error: str = ""


def progress_in(entries: Sequence[Entry]) -> Progress:
    """Describe the entries of a journal's last value."""
    if end := next((each for each in entries if isinstance(each, TurnEnded)), None):
        state, error = describe_end(end.failure)
        return Progress(end=state, error=error)
    if retry := next((each for each in entries if isinstance(each, TurnRetried)), None):
        return Progress(activity="retrying", error=retry.error)
    outages = {each.name: each.status for each in entries if isinstance(each, CallOutage)}
    if status := next(filter(None, outages.values()), None):
        return Progress(activity="retrying", error=status)
    return Progress()


def claimed_method(entries: Sequence[Entry]) -> str | None:
    """Return the method in the entries of a journal's value 1, or None if no host has claimed the turn."""
    return next((each.behavior for each in entries if isinstance(each, TurnClaimed)), None)


def is_turn(head: TurnRecord, last: int, receipt: TurnReceipt) -> bool:
    """Return False for the journal of a request that has joined another turn, or was refused or interrupted."""
    lacks_receipt = bool(head.receipt_key) and receipt.turn != head.id
    return not head.joined and not (last == 0 and (head.refused or lacks_receipt))


def summarize_journal(
    agent: str,
    turn: str,
    receipt: TurnReceipt,
    claimed: str | None,
    progress: Progress,
    *,
    changed_s: float,
    is_parked: bool,
) -> TurnSummary:
    """Describe a turn from the parts of its journal. For `claimed`, see `claimed_method`."""
    return TurnSummary(
        agent=agent,
        id=turn,
        method=receipt.behavior if claimed is None else claimed,
        chosen_id=receipt.id,
        state=progress.end or ("waiting" if claimed is None else "running"),
        activity=progress.activity or ("parked" if is_parked and not progress.end else ""),
        changed_s=changed_s,
        error=progress.error,
    )


async def summarize(bucket: Bucket, key: str, last: int | None = None, turn: str = "") -> TurnSummary | None:
    """Describe the journal whose last value has the number `last`. By default, the broker finds that value.

    Without `turn`, the result is None for an ended turn, which then costs only one read.
    """
    newest = await stream_of(bucket).newest(f"{key}.{'*' if last is None else last}")
    if newest is None or newest.entry.deleted:
        return None
    progress = progress_in(decode(newest.entry.value, key))
    if (progress.end and not turn) or (first := await bucket.get(f"{key}.0")) is None:
        return None
    head = TurnRecord.FromString(first.value)
    receipt = await _receipt_in(bucket, head)
    if not is_turn(head, number_of(newest.entry), receipt):
        return None
    second = await bucket.get(f"{key}.1")
    claimed = claimed_method(decode(second.value, key)) if second else None
    agent = key.partition(".")[0]
    turn = turn or head.id
    is_parked = progress == Progress() and await bucket.get(wait_key(agent, turn)) is not None
    return summarize_journal(agent, turn, receipt, claimed, progress, changed_s=newest.time_s, is_parked=is_parked)


async def read_receipt(bucket: Bucket, agent: str, turn: str) -> TurnReceipt:
    """Return the receipt that a journal refers to, which is empty if the turn's request has no id."""
    first = await bucket.get(f"{key_of(agent, turn)}.0")
    return await _receipt_in(bucket, TurnRecord.FromString(first.value if first else b""))


async def _receipt_in(bucket: Bucket, head: TurnRecord) -> TurnReceipt:
    stored = await bucket.get(head.receipt_key) if head.receipt_key else None
    return TurnReceipt.FromString(stored.value if stored else b"")


def describe_end(failure: Exception | None) -> tuple[str, str]:
    """Return the state and the error of a turn that has ended."""
    if failure is None:
        return "completed", ""
    return ("cancelled", "") if isinstance(failure, TurnCancelled) else ("failed", describe_error(failure))

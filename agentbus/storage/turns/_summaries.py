"""Describes the state of a turn for operators, with few reads of its journal."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ...errors import TurnCancelled
from .._key_value_bucket import Bucket
from .._store_access import backend_of
from ._addresses import TurnAddress
from ._codec import FailedTurn, TurnReceipt, TurnRecord, decode
from ._failed_turns import describe_error
from ._journal_writer import key_of
from ._machine import CallOutage, TurnClaimed, TurnEnded, TurnRetried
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


async def summarize(bucket: Bucket, key: str, last: int, turn: str = "") -> TurnSummary | None:
    """Describe the journal whose last value has the number `last`.

    Without `turn`, the result is None for an ended turn, which then costs only one read.
    """
    newest = await backend_of(bucket).latest(f"{key}.{last}", confirmed=False)
    if newest is None or newest.entry.deleted:
        return None
    entries = decode(newest.entry.value, key)
    end = next((each for each in entries if isinstance(each, TurnEnded)), None)
    if end and not turn:
        return None
    first = await bucket.get(f"{key}.0")
    if first is None or (head := TurnRecord.FromString(first.value)).joined:
        return None
    if last == 0 and (head.refused or await _lacks_receipt(bucket, head)):
        return None
    second = await bucket.get(f"{key}.1")
    claims = [each for each in decode(second.value, key) if isinstance(each, TurnClaimed)] if second else []
    receipt = await _receipt_in(bucket, head)
    summary = TurnSummary(
        agent=key.partition(".")[0],
        id=turn or head.id,
        method=claims[0].behavior if claims else receipt.behavior,
        chosen_id=receipt.id,
        state="running" if claims else "waiting",
        changed_s=newest.time_s,
    )
    if end is not None:
        state, error = describe_end(end.failure)
        return replace(summary, state=state, error=error)
    if retry := next((each for each in entries if isinstance(each, TurnRetried)), None):
        return replace(summary, activity="retrying", error=retry.error)
    outages = {each.name: each.status for each in entries if isinstance(each, CallOutage)}
    if status := next(filter(None, outages.values()), None):
        return replace(summary, activity="retrying", error=status)
    is_waiting = await bucket.get(wait_key(summary.agent, summary.id)) is not None
    return replace(summary, activity="parked") if is_waiting else summary


async def _lacks_receipt(bucket: Bucket, head: TurnRecord) -> bool:
    """Return whether a request with an id has left a journal but no receipt, as after a refusal or interruption."""
    return bool(head.receipt_key) and (await _receipt_in(bucket, head)).turn != head.id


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

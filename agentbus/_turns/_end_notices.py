"""Announces the end of a turn to agents that hold something for it, such as an approval desk.

The notice is a key that these agents watch, so it also reaches an agent that is down when the turn ends.
"""

from __future__ import annotations

from hashlib import sha256

from ..errors import TurnCancelled
from ..storage._bucket_reserve import using_reserve
from ..storage._key_value_bucket import Bucket
from ._machine import StepId
from ._replay_state import ReplayState

END_NOTICES = "*.ended-turns.*"
"""The pattern of the notices in the bucket of the journals."""
NOTICE_S = 86_400.0
FAILED = b"failed"
"""The value for a turn that a retry can reopen."""


def end_notice_key(agent: str, event_id: str) -> str:
    """Return the key of the notice for the turn that this event has started."""
    return f"{agent}.ended-turns.{sha256(event_id.encode('utf-8', 'replace')).hexdigest()[:40]}"


def end_notice_step(event_id: str) -> StepId:
    """Return the step by which a journal records that its turn owes a notice."""
    return StepId(f"announce the end of {event_id}", 0)


async def write_end_notice(bucket: Bucket, agent: str, replay: ReplayState) -> None:
    """Write the notice of an ended turn, if it owes one. Raises the errors of the storage."""
    if replay.ended is not None and replay.has_finished(end_notice_step(replay.event)):
        is_final = replay.ended.failure is None or isinstance(replay.ended.failure, TurnCancelled)
        with using_reserve():
            await bucket.put(end_notice_key(agent, replay.event), b"over" if is_final else FAILED, ttl_s=NOTICE_S)

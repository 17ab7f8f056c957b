"""Find and describe durable turns for ``agentbus turn``. This needs only read access to the bucket of the journals."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace

from ..errors import TurnCancelled
from ..messaging._encoding._idempotency import chosen_request_id
from ..messaging._sites._site_placement import site_of
from ..runtime._node import Node
from ..storage._key_value_bucket import Bucket, attach_bucket
from ..storage._store_access import backend_of
from ..storage.turns._codec import (
    FailedTurn,
    TurnReceipt,
    TurnRecord,
    decode,
    decode_joined,
    failure_in,
)
from ..storage.turns._failed_turns import RECORDS, describe_error, list_failed, read_data
from ..storage.turns._journal_store import BUCKET
from ..storage.turns._journal_writer import TurnJournal, key_of
from ..storage.turns._machine import SLEEP, CallOutage, TurnClaimed, TurnEnded, TurnRetried
from ..storage.turns._parked_turns import wait_key
from ..storage.turns._replay_state import ReplayState
from ..storage.turns._sleeping import due_times_s
from ..transports._stream_specs import NoStream
from ..transports.nats._jetstream import STREAM_MISSING, ApiError

CONCURRENT_READS = 64
UNFINISHED = ("queued", "running", "waiting", "retrying")


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnSummary:
    """One turn.

    Attributes:
        id, method: Empty if the stored journal lacks them, as those of version 0.4.0 do. A queued turn has no method.
        state: One of `UNFINISHED`, or else ``completed``, ``failed`` or ``cancelled``.
        changed_s: The time of the journal's last write.
        failed: The turn's record, while the turn is listed as failed.
    """

    agent: str
    id: str
    method: str = ""
    state: str
    changed_s: float
    error: str = ""
    failed: FailedTurn | None = None


class TurnFinder:
    """Reads the turns of one agent, or of all agents with ``*``. Create it with `open`."""

    def __init__(self, node: Node, bucket: Bucket, agent: str) -> None:
        self.bucket = bucket
        self._transport = node.transport
        self._agent = agent

    @classmethod
    async def open(cls, node: Node, agent: str = "*") -> TurnFinder:
        bucket = await attach_bucket(node.transport, node.subjects.realm, BUCKET, site_of(node.transport))
        return cls(node, bucket, agent)

    async def failed(self) -> list[TurnSummary]:
        """Return the turns that are listed as failed, oldest first."""
        if not await self._keys(f"{self._agent}.{RECORDS}.*"):
            return []
        return [
            TurnSummary(
                agent=each.agent,
                id=each.id,
                method=each.behavior,
                state="failed",
                changed_s=each.failed_s,
                error=each.error,
                failed=each,
            )
            for each in await list_failed(self.bucket, self._agent)
        ]

    async def unfinished(self) -> list[TurnSummary]:
        """Return the turns that have not ended, starting with the turn that has been silent longest."""
        journals = list((await self._last_numbers(f"{self._agent}.turns.*")).items())
        found: list[TurnSummary] = []
        for first in range(0, len(journals), CONCURRENT_READS):
            reads = (self._summary(key, last) for key, last in journals[first : first + CONCURRENT_READS])
            found += [each for each in await asyncio.gather(*reads) if each and each.state in UNFINISHED]
        return sorted(found, key=lambda each: each.changed_s)

    async def find(self, name: str) -> list[TurnSummary]:
        """Return the turns that have this id, or else the turns whose request has this ``id=``."""
        failed = await self.failed()
        found = await self._with_id(self._agent, name)
        found += [each for each in failed if each.id == name]
        if not found:
            digest = chosen_request_id(name)
            pattern = f"{self._agent}.receipts.>"
            for entry in await self.bucket.entries(pattern) if await self._keys(pattern) else ():
                if (receipt := TurnReceipt.FromString(entry.value)).request_id == digest:
                    found += await self._with_id(entry.key.partition(".")[0], receipt.turn)
            found += [each for each in failed if each.failed and each.failed.request_id == digest]
        listed = {(each.agent, each.id): each for each in failed}
        unique = {(each.agent, each.id): each for each in found}
        return [listed.get(key, each) for key, each in unique.items()]

    async def steps(self, turn: TurnSummary) -> list[tuple[str, str]]:
        """Return the name and the error of each ended step. Results are left out, because they may contain secrets."""
        replay = await TurnJournal(self.bucket, key_of(turn.agent, turn.id), turn.id).read()
        if not replay.event and turn.failed and (data := await read_data(self.bucket, turn.failed)):
            replay = ReplayState()
            replay.event = data.event
            for entry in decode(data.asked.inherited + data.errors, f"turn {turn.id}"):
                replay.read(entry)
        return [
            (step.name, describe_error(error) if (error := failure_in(outcome)) else "")
            for step, outcome in replay.outcomes.items()
            if outcome and replay.event not in step.name and SLEEP not in step.name  # Others only record facts.
        ]

    async def sleeps_until_s(self, turn: TurnSummary) -> float | None:
        """Return the Unix time at which the next ``ctx.sleep`` of a turn ends, if the turn sleeps."""
        if turn.state not in UNFINISHED:
            return None
        replay = await TurnJournal(self.bucket, key_of(turn.agent, turn.id), turn.id).read()
        return min((due_s for due_s in due_times_s(replay) if due_s > turn.changed_s), default=None)

    async def request(self, turn: TurnSummary) -> bytes | None:
        """Return the encoded request of a turn that is listed as failed, if the request is stored."""
        data = None if turn.failed is None else await read_data(self.bucket, turn.failed)
        return None if data is None else data.asked.request

    async def _with_id(self, agent: str, turn: str) -> list[TurnSummary]:
        found: list[TurnSummary] = []
        for key, last in (await self._last_numbers(key_of(agent, turn))).items():
            first = await self.bucket.get(f"{key}.0")
            if first and (joined := decode_joined(first.value, f"turn {turn}")):
                found += await self._with_id(key.partition(".")[0], joined)
            elif summary := await self._summary(key, last, turn):
                found.append(summary)
        return found

    async def _summary(self, key: str, last: int, turn: str = "") -> TurnSummary | None:
        """Describe a journal. Without `turn`, the result is None for an ended turn, which then costs only one read."""
        newest = await backend_of(self.bucket).latest(f"{key}.{last}", confirmed=False)
        if newest is None or newest.entry.deleted:
            return None
        entries = decode(newest.entry.value, key)
        end = next((each for each in entries if isinstance(each, TurnEnded)), None)
        if end and not turn:
            return None
        first = await self.bucket.get(f"{key}.0")
        if first is None or (head := TurnRecord.FromString(first.value)).joined:
            return None
        if last == 0 and (head.refused or await self._lacks_receipt(head)):
            return None
        second = await self.bucket.get(f"{key}.1")
        claims = [each for each in decode(second.value, key) if isinstance(each, TurnClaimed)] if second else []
        summary = TurnSummary(
            agent=key.partition(".")[0],
            id=turn or head.id,
            method=claims[0].behavior if claims else "",
            state="running" if claims else "queued",
            changed_s=newest.time_s,
        )
        if end is not None:
            return _ended(summary, end.failure)
        if retry := next((each for each in entries if isinstance(each, TurnRetried)), None):
            return replace(summary, state="retrying", error=retry.error)
        outages = {each.name: each.status for each in entries if isinstance(each, CallOutage)}
        if status := next(filter(None, outages.values()), None):
            return replace(summary, state="retrying", error=status)
        is_waiting = await self.bucket.get(wait_key(summary.agent, summary.id)) is not None
        return replace(summary, state="waiting") if is_waiting else summary

    async def _lacks_receipt(self, head: TurnRecord) -> bool:
        """Return whether a request with an id has left a journal but no receipt, as after a refusal or interruption."""
        if not head.receipt_key:
            return False
        receipt = await self.bucket.get(head.receipt_key)
        return receipt is None or TurnReceipt.FromString(receipt.value).turn != head.id

    async def _last_numbers(self, journals: str) -> dict[str, int]:
        """Return the number of the last value of each journal that matches a pattern."""
        numbers: dict[str, int] = {}
        for key in await self._keys(f"{journals}.*"):
            journal, _, number = key.rpartition(".")
            if number.isdecimal():
                numbers[journal] = max(numbers.get(journal, 0), int(number))
        return numbers

    async def _keys(self, pattern: str) -> list[str]:
        """Return the matching keys without reading their values. They include recently deleted keys."""
        prefix = f"$KV.{self.bucket.name}."
        try:
            subjects = await self._transport.subjects(self.bucket.stream, prefix + pattern)
        except (NoStream, ApiError) as error:
            if isinstance(error, ApiError) and error.number != STREAM_MISSING:
                raise
            return []
        return [subject.removeprefix(prefix) for subject in subjects]


def _ended(summary: TurnSummary, failure: Exception | None) -> TurnSummary:
    if failure is None:
        return replace(summary, state="completed")
    if isinstance(failure, TurnCancelled):
        return replace(summary, state="cancelled")
    return replace(summary, state="failed", error=describe_error(failure))

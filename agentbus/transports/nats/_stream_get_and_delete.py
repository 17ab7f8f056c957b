"""Reads and deletes the messages of a JetStream stream. Reads go to the stream's leader.

A confirmed read of a key that a damaged leader has lost is the only read that asks another replica.

Reference: https://docs.nats.io/reference/reference-protocols/nats_api_reference (STREAM.MSG.GET, STREAM.PURGE).
"""

from __future__ import annotations

import asyncio
from base64 import b64decode
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any

from ..._support._subjects import check_subject
from ...errors import NotConnected, StorageFailed
from ...observability._loggers import get_logger
from .._current_reads import CurrentRead
from .._interface import StoredMessage
from .._stream_specs import MESSAGE_ID, own_headers
from ._jetstream import ApiError, JetStream
from ._lost_messages import REMEDY, LostMessageFinder
from ._paced_reads import PacedReads
from ._paging import list_subjects
from ._protocol_parser import parse_headers
from ._quorum import Leadership, confirmed, from_leader, holds_lease
from ._stream_configuration import state_of

_NO_MESSAGE, _NO_SEQUENCE, _DELETE_FAILED = 10037, 10043, 10057


class StreamMessageApi:
    """Implements the methods of `Transport` that read, list, purge and delete stored messages."""

    __slots__ = ("_lost", "_paced", "_stream")

    def __init__(self, stream: JetStream, lost: LostMessageFinder | None = None) -> None:
        self._stream, self._lost = stream, lost or LostMessageFinder(stream, get_logger("agentbus.nats"))
        self._paced: defaultdict[str, PacedReads] = defaultdict(partial(PacedReads, stream.window))

    async def last(self, stream: str, subject: str, timeout_s: float) -> StoredMessage | None:
        return await self._get(stream, {"last_by_subj": subject}, timeout_s)

    async def last_confirmed(self, stream: str, subject: str, timeout_s: float) -> StoredMessage | None:
        return await self._paced[stream].read(partial(self._last_confirmed, stream, subject), timeout_s)

    async def _last_confirmed(self, stream: str, subject: str, deadline: float) -> StoredMessage | None:
        read = partial(get_message, self._stream.api, stream, {"last_by_subj": subject}, deadline)
        info: dict[str, Any] = {}
        try:
            found = await confirmed(self._stream, stream, read, deadline, info.update)
            return found or await self._lost_value(info, [subject], deadline)
        except NotConnected as error:
            raise StorageFailed(f"{stream!r} could not be read in time: {error}") from None

    async def read_current(
        self, stream: str, subjects: Sequence[str], timeout_s: float, after: int | None = None
    ) -> CurrentRead:
        time = asyncio.get_running_loop().time
        deadline = time() + timeout_s

        async def info() -> dict[str, Any]:
            return await self._call(f"STREAM.INFO.{stream}", {}, f"{stream!r} could not be read", deadline)

        async def read() -> tuple[CurrentRead, bool]:
            nonlocal deadline
            before = await from_leader(info, deadline)
            self._paced[stream].expect(before["state"]["bytes"] // max(1, before["state"]["messages"]))
            left_s = deadline - time()
            get = self.last if after is None else partial(self.after, sequence=after)
            messages = await asyncio.gather(*(get(stream, subject, timeout_s=left_s) for subject in subjects))
            deadline = time() + left_s  # The transfer of large values may take longer than the timeout.
            absent = [subject for subject, message in zip(subjects, messages, strict=True) if message is None]
            if absent and after is None and await self._lost_value(before, absent, deadline):
                # The leader would refuse a write that expects the lost revision, so the caller could not use the value.
                raise StorageFailed(f"the leader of {stream!r} has lost keys. To repair it, {REMEDY}.")
            leased, leadership = holds_lease(before), Leadership.of(before, 0.0)
            if leased and subjects and leadership.replicated:
                leased = Leadership.of(await info(), 0.0).term == leadership.term
            return CurrentRead(state_of(before), messages), leased

        result, leased = await read()
        return result if leased else (await confirmed(self._stream, stream, read, deadline))[0]

    async def _lost_value(self, info: dict[str, Any], subjects: Sequence[str], deadline: float) -> StoredMessage | None:
        try:
            async with asyncio.timeout_at(deadline):
                return await self._lost.lost_value(info, subjects, deadline)
        except TimeoutError:
            raise StorageFailed(f"the replicas of {info['config']['name']!r} did not answer in time") from None

    async def after(self, stream: str, subject: str, sequence: int, timeout_s: float) -> StoredMessage | None:
        return await self._get(stream, {"next_by_subj": subject, "seq": sequence + 1}, timeout_s)

    async def subjects(self, stream: str, pattern: str, timeout_s: float) -> Mapping[str, int]:
        check_subject(pattern, pattern=True)
        deadline = asyncio.get_running_loop().time() + timeout_s
        fetch = partial(self._call, f"STREAM.INFO.{stream}", what=f"subjects of {stream!r}", deadline=deadline)
        return await list_subjects(fetch, pattern)

    async def purge(self, stream: str, subject: str, before: int | None, timeout_s: float) -> int:
        check_subject(subject, pattern=True)
        if before is not None and before <= 1:
            return 0
        request: dict[str, Any] = {"filter": subject, **({} if before is None else {"seq": before})}
        deadline = asyncio.get_running_loop().time() + timeout_s
        reply = await self._call(f"STREAM.PURGE.{stream}", request, f"{subject!r} could not be purged", deadline)
        return int(reply.get("purged", 0))

    async def delete(self, stream: str, sequence: int, timeout_s: float) -> bool:
        deadline = asyncio.get_running_loop().time() + timeout_s
        what = f"message {sequence} of {stream!r} could not be deleted"
        try:
            await self._call(f"STREAM.MSG.DELETE.{stream}", {"seq": sequence}, what, deadline)
        except ApiError as error:
            if error.number in (_NO_MESSAGE, _NO_SEQUENCE):
                return False
            # The server reports a message that is already deleted with the same number as a failure of its disk.
            if error.number == _DELETE_FAILED and await self._get(stream, {"seq": sequence}, timeout_s) is None:
                return False
            raise
        return True

    async def _get(self, stream: str, request: dict[str, Any], timeout_s: float) -> StoredMessage | None:
        return await self._paced[stream].read(partial(get_message, self._call, stream, request), timeout_s)

    async def _call(self, call: str, request: dict[str, Any], what: str, deadline: float) -> dict[str, Any]:
        try:
            return await self._stream.api(call, request, what, deadline)
        except NotConnected as error:
            raise StorageFailed(f"{what} in time: {error}") from None


async def get_message(
    api: Callable[[str, dict[str, Any], str, float], Awaitable[dict[str, Any]]],
    stream: str,
    request: dict[str, Any],
    deadline: float,
) -> StoredMessage | None:
    """Call ``STREAM.MSG.GET`` through `api`, and return the message or None. Raises the errors of `api`."""
    try:
        reply = await api(f"STREAM.MSG.GET.{stream}", request, f"{stream!r} could not be read", deadline)
    except ApiError as error:
        if error.number == _NO_MESSAGE:
            return None
        raise
    message: Mapping[str, Any] = reply["message"]
    headers: Mapping[str, str] = parse_headers(b64decode(message["hdrs"])) if message.get("hdrs") else {}
    return StoredMessage(
        subject=message["subject"],
        body=b64decode(message.get("data", "")),
        headers=own_headers(headers),
        sequence=message["seq"],
        time_s=_seconds(message["time"]),
        message_id=headers.get(MESSAGE_ID, ""),
    )


def _seconds(text: str) -> float:
    """Convert a Go timestamp to Unix time. The result equals the time that a consumer computes from nanoseconds."""
    whole, _, fraction = text.removesuffix("Z").partition(".")
    return (int(datetime.fromisoformat(f"{whole}+00:00").timestamp()) * 10**9 + int(fraction.ljust(9, "0"))) / 1e9

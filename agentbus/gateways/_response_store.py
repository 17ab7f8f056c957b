"""Stores the responses of OpenAI's Responses API in the gateway's bucket, under the name of their owner.

Clients repeat their history, with its images, in every request. So each message is stored once under its digest, and a
response only lists the digests of its history and its answer. A new response extends the life of all its messages.
Everything expires at the end of a day, so a message is written again at most once a day.

A message has a small first entry, which starts with its expiry time. The rest follows in entries of the largest size.

A deletion removes the messages that no other response lists. A running request may be about to list one of them. So a
request checks its messages again after it has stored its list, and a deletion reads the lists again after removing
the messages. At least one of the two then sees the other's write, and restores the message.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from math import ceil
from struct import Struct

from starlette.exceptions import HTTPException

from .._concurrency._retry import retry
from .._lowlevel.storage import entries_confirmed, get_confirmed
from .._support._storage_defaults import FORGOTTEN_S
from ..conversations import Ask
from ..errors import Conflict
from ..storage import Bucket, Delete, Entry
from ._calls import Caller
from ._frontend import Frontend
from ._openai_questions import QUESTION_BYTES
from ._quota import BATCH, ENTRY_BYTES

DAY_S, KEEP_DAYS = 86_400, 30
MOST_MESSAGES = 4096
FIRST_BYTES = 8192
LATE_S, POLL_S = 1.0, 0.05
"""A stopped answer is stored only after the disconnect, so we look for an unknown id for this long, and this often."""
_EXPIRY, _REFERENCE = Struct(">Q"), Struct(">16sI")

Reference = tuple[bytes, int]
"""The digest and the size of a message."""


def check_size(messages: int, size: int = 0) -> None:
    if messages > MOST_MESSAGES or size > QUESTION_BYTES:
        limit = f"{MOST_MESSAGES} messages and {QUESTION_BYTES >> 20} MiB"
        raise HTTPException(413, f"the history of a response is limited to {limit}. Start a new conversation")


class ResponseStore:
    """The stored responses of one caller, for one request. Its methods raise the errors of the storage."""

    def __init__(self, frontend: Frontend, caller: Caller) -> None:
        self._store, self._quotas, self._clock = frontend.store, frontend.quotas, frontend.ctx.clock
        self._client, self._prefix = caller.client, f"{frontend.ctx.me}.responses.{caller.owner}"
        # One second less keeps the expiry inside of one of the hours by which quotas count.
        self._expiry = (ceil(self._clock() / DAY_S) + KEEP_DAYS) * DAY_S - 1
        self._history: list[bytes] = []

    async def load(self, previous: str | None, items: Sequence[str]) -> tuple[list[Ask.Message], list[Ask.Message]]:
        """Return all messages of the response `previous`, and the answers that have the ids `items`."""

        async def answer(item: str) -> Reference:
            return (await self._references("msg", item))[-1]

        history = await self._references("resp", previous) if previous else []
        references = history + await _in_batches(answer, items)
        check_size(len(references), sum(size for _, size in references))
        messages = await _in_batches(self._read_message, references)
        return messages[: len(history)], messages[len(history) :]

    async def save_history(self, messages: Sequence[Ask.Message]) -> None:
        """Store the messages that lead to an answer. Raises `StorageFull` if they exceed the quota."""
        encoded = [message.SerializeToString() for message in messages]
        await self._quotas.charge(self._client, (len(encoded) + 1) * _REFERENCE.size, self._left_s)
        await _in_batches(self._write_message, list(dict.fromkeys(encoded)))
        self._history = encoded

    async def save_answer(self, token: str, text: str, tool_record: bytes = b"") -> None:
        """Store the response ``resp_TOKEN``, whose answer has the id ``msg_TOKEN``."""
        data = Ask.Message(role="assistant", text=text.strip(), tool_record=tool_record).SerializeToString()
        await self._write_message(data, is_accepted=True)
        value = b"".join(_REFERENCE.pack(*_reference(each)) for each in (*self._history, data))
        await (await self._store.own()).put(f"{self._prefix}.{token}", value, ttl_s=ceil(self._left_s))
        await _in_batches(partial(self._write_message, is_accepted=True), list(dict.fromkeys([*self._history, data])))

    async def delete(self, name: str) -> None:
        """Delete a response, and the messages that belong to no other response."""
        references = await self._references("resp", name)
        key = f"{self._prefix}.{name.removeprefix('resp_')}"
        unshared = list(set(references) - await self._listed_by_others(key))
        removed = await _in_batches(self._remove_message, unshared)
        listed = await self._listed_by_others(key)
        for data in removed:
            if _reference(data) in listed:
                await self._write_message(data, is_accepted=True)
        # The list is deleted last, so that the client can repeat a deletion that was interrupted.
        for bucket in await self._store.all():
            await _remove(bucket, key)

    async def _listed_by_others(self, key: str) -> set[Reference]:
        listed: set[Reference] = set()
        for bucket in await self._store.all():
            for entry in await entries_confirmed(bucket, f"{self._prefix}.*"):
                if entry.key != key:
                    listed.update(_REFERENCE.iter_unpack(entry.value))
        return listed

    async def _remove_message(self, reference: Reference) -> bytes:
        """Delete a message, release its share of the quota, and return its data."""
        digest, size = reference
        key = f"{self._prefix}.{digest.hex()}"
        data = b""
        for bucket in await self._store.all():
            if first := await _remove(bucket, f"{key}.0"):
                self._quotas.add(self._client, -size - ENTRY_BYTES, _expiry_of(first) - self._clock())
                data = first.value[_EXPIRY.size :]
            for start in range(FIRST_BYTES, size, bucket.max_value):
                if part := await _remove(bucket, f"{key}.{start}"):
                    data += part.value
        return data

    @property
    def _left_s(self) -> float:
        return self._expiry - self._clock()

    async def _references(self, kind: str, name: str) -> list[Reference]:
        if found := re.fullmatch(f"{kind}_([0-9a-f]{{32}})", name):
            with suppress(HTTPException):
                value = await retry(partial(self._read, found[1]), HTTPException, POLL_S, timeout_s=LATE_S)
                return list(_REFERENCE.iter_unpack(value))
        raise _missing(repr(name[:100]))

    async def _read(self, key: str) -> bytes:
        key = f"{self._prefix}.{key}"
        for bucket in await self._store.all():
            if entry := await bucket.get(key) or await get_confirmed(bucket, key):
                return entry.value
        raise _missing("a message of the history")

    async def _read_message(self, reference: Reference) -> Ask.Message:
        digest, size = reference
        data = bytearray((await self._read(f"{digest.hex()}.0"))[_EXPIRY.size :])
        while len(data) < size:
            data += await self._read(f"{digest.hex()}.{len(data)}")
        return Ask.Message.FromString(bytes(data))

    async def _write_message(self, data: bytes, *, is_accepted: bool = False) -> None:
        bucket, key = await self._store.own(), f"{self._prefix}.{_reference(data)[0].hex()}"
        old, size = await bucket.get(f"{key}.0"), len(data) + ENTRY_BYTES
        if old and _expiry_of(old) >= self._expiry:
            return
        if old or is_accepted:
            self._quotas.add(self._client, size, self._left_s)
        else:
            await self._quotas.charge(self._client, len(data), self._left_s)
        first, ttl_s = _EXPIRY.pack(self._expiry) + data[:FIRST_BYTES], ceil(self._left_s)
        for start in range(FIRST_BYTES, len(data), bucket.max_value):
            await bucket.put(f"{key}.{start}", data[start : start + bucket.max_value], ttl_s=ttl_s)
        try:  # The first entry is written last, so it proves that the message is complete.
            if old:
                await bucket.update(f"{key}.0", first, old.revision, ttl_s=ttl_s)
                self._quotas.add(self._client, -size, _expiry_of(old) - self._clock())
            else:
                await bucket.create(f"{key}.0", first, ttl_s=ttl_s)
        except Conflict:  # Another request has stored the message, and was charged for it.
            self._quotas.add(self._client, -size, self._left_s)


async def _remove(bucket: Bucket, key: str) -> Entry | None:
    """Delete a key, and return its entry. Of two concurrent calls, only one returns the entry."""
    while (entry := await get_confirmed(bucket, key)) is not None:
        with suppress(Conflict):
            await bucket.commit([Delete(key, entry.revision, ttl_s=FORGOTTEN_S)])
            return entry
    return None


def _reference(data: bytes) -> Reference:
    return sha256(data).digest()[:16], len(data)


def _expiry_of(entry: Entry) -> int:
    return _EXPIRY.unpack_from(entry.value)[0]


def _missing(what: str) -> HTTPException:
    text = f"{what} was not found. Responses are stored for {KEEP_DAYS} days, for their owner, unless `store` is false"
    return HTTPException(404, f"{text}. Send the earlier messages in `input`")


async def _in_batches[T, R](work: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R]:
    results: list[R] = []
    for start in range(0, len(items), BATCH):
        for result in await asyncio.gather(*map(work, items[start : start + BATCH]), return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
    return results

"""Find durable turns for commands. This needs only read access to the bucket of the journals."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress

from .._lowlevel import full_name, port_of
from .._turns._addresses import TurnAddress, receipts_key, turn_digest, turn_topic
from .._turns._codec import (
    TurnAsked,
    TurnReceipt,
    decode_joined,
)
from .._turns._failed_turns import RECORDS, list_failed
from .._turns._journal_store import BUCKET
from .._turns._journal_writer import key_of
from .._turns._submitted_events import SubmittedEvents
from .._turns._summaries import UNFINISHED, TurnSummary, summarize, summarize_failed, summarize_submitted
from .._turns._turn_lookup import find_receipt
from ..errors import ConfigurationError, SubjectError
from ..messaging._encoding._idempotency import chosen_request_id
from ..messaging._sites._site_placement import site_of
from ..runtime._node import Node
from ..storage._key_value_bucket import Bucket, attach_bucket
from ..storage._store_interface import Entry
from ..storage._timelines._messages import log_name
from ..transports._stream_specs import NoStream
from ..transports.nats._jetstream import STREAM_MISSING, ApiError

CONCURRENT_READS = 64


class TurnFinder:
    """Reads the turns of one agent, or of all agents with ``*``. Create it with `open`."""

    def __init__(self, node: Node, bucket: Bucket, agent: str) -> None:
        self.bucket = bucket
        self._node = node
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
        return [summarize_failed(each) for each in await list_failed(self.bucket, self._agent)]

    async def unfinished(self) -> list[TurnSummary]:
        """Return the turns that have not ended, starting with the turn that has been silent longest."""
        journals = await self._journals(f"{self._agent}.turns.*")
        found: list[TurnSummary] = []
        for first in range(0, len(journals), CONCURRENT_READS):
            reads = (summarize(self.bucket, key) for key in journals[first : first + CONCURRENT_READS])
            found += [each for each in await asyncio.gather(*reads) if each and each.state in UNFINISHED]
        return sorted(found, key=lambda each: each.changed_s)

    async def find(self, name: str) -> list[TurnSummary]:
        """Return the turns that have this id, and the turns whose caller has chosen it."""
        digest = chosen_request_id(name)
        failed = await self.failed()
        found = await self._with_id(self._agent, name)
        found += await self._with_chosen_receipt(digest)
        found += [each for each in failed if each.id == name]
        if not found:
            found += await self._with_plain_receipt(digest)
        found += await self._submitted(name)
        found += [each for each in failed if each.failed and each.failed.request_id == digest]
        listed = {(each.agent, each.id): each for each in failed}
        unique = {(each.agent, each.id): each for each in found}
        return [listed.get(key, each) for key, each in unique.items()]

    async def _with_plain_receipt(self, request_id: bytes) -> list[TurnSummary]:
        """Search the receipts whose keys do not show the id. Up to version 0.5.0, all receipts had such keys."""
        pattern = f"{self._agent}.receipts.*"
        entries = await self.bucket.entries(pattern) if await self._keys(pattern) else ()
        return await self._with_receipts(entries, request_id)

    async def _with_chosen_receipt(self, request_id: bytes) -> list[TurnSummary]:
        keys = await self._keys(f"{receipts_key(self._agent, request_id, '*')}.*")
        entries = await asyncio.gather(*map(self.bucket.get, keys))
        return await self._with_receipts(filter(None, entries), request_id)

    async def _with_receipts(self, entries: Iterable[Entry], request_id: bytes) -> list[TurnSummary]:
        found: list[TurnSummary] = []
        for entry in entries:
            if (receipt := TurnReceipt.FromString(entry.value)).request_id == request_id:
                found += await self._with_id(entry.key.partition(".")[0], receipt.turn)
        return found

    async def _submitted(self, name: str) -> list[TurnSummary]:
        """Return the requests that no host has accepted. The subjects of a gateway's users cannot be derived."""
        bus, digest = self._node.bus, turn_digest(chosen_request_id(name), "")
        [pattern] = bus.subjects.durables(full_name(TurnAsked), turn_topic(self._agent, "*", digest))
        found: list[TurnSummary] = []
        for subject in await self._subjects(log_name(bus), pattern):
            *_, agent, method, _ = subject.split(".")
            with suppress(ConfigurationError, SubjectError):  # Any member can publish on any subject.
                address = TurnAddress(agent, method, name)
                if await find_receipt(bus, self.bucket, address) is not None:
                    continue
                event, _ = await bus.shared(SubmittedEvents).read(port_of(self._node), address.topic, "")
                if event is not None:
                    found += await self._with_id(agent, event.turn) or [summarize_submitted(address, event)]
        return found

    async def _with_id(self, agent: str, turn: str) -> list[TurnSummary]:
        found: list[TurnSummary] = []
        for key in await self._journals(key_of(agent, turn)):
            first = await self.bucket.get(f"{key}.0")
            if first and (joined := decode_joined(first.value, f"turn {turn}")):
                found += await self._with_id(key.partition(".")[0], joined)
            elif summary := await summarize(self.bucket, key, turn=turn):
                found.append(summary)
        return found

    async def _journals(self, pattern: str) -> list[str]:
        """Return the keys of the matching journals. Only first values are listed, because a journal can be long."""
        return [key.removesuffix(".0") for key in await self._keys(f"{pattern}.0")]

    async def _keys(self, pattern: str) -> list[str]:
        """Return the matching keys without reading their values. They include recently deleted keys."""
        prefix = f"$KV.{self.bucket.name}."
        subjects = await self._subjects(self.bucket.stream, prefix + pattern)
        return [subject.removeprefix(prefix) for subject in subjects]

    async def _subjects(self, stream: str, pattern: str) -> Iterable[str]:
        try:
            return await self._transport.subjects(stream, pattern)
        except (NoStream, ApiError) as error:
            if isinstance(error, ApiError) and error.number != STREAM_MISSING:
                raise
            return ()

"""`read_states`, which iterates over the committed states in an entity's bucket.

A write moves its key to the end of the bucket's stream. A reader that stops at a fixed position would therefore miss
busy keys, and a slow reader that continues to the end would never finish. This reader lists the keys of one partition,
follows the stream up to a fixed position, and then fetches the listed keys that it has not received.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, closing, suppress
from typing import Any, cast

from google.protobuf.message import DecodeError, Message

from .._support._subjects import check_name
from ..agents._agent import default_name_of, is_singleton
from ..agents._realm_argument import transport_and_realm
from ..agents._request_and_gather import Speaker
from ..errors import AgentNotFound, ConfigurationError, SchemaMismatch, Unauthorized
from ..messaging._encoding._serialization import full_name
from ..storage._declarations import decode_history
from ..storage.leases._leader_election import BUCKET
from ..transports._current_reads import read_current
from ..transports._domains import DomainTransport
from ..transports._interface import StoredMessage, Transport
from ..transports._stream_specs import NoStream
from ._codec import EntityTypes
from ._entity import Entity
from ._entry_reader import EntryReader
from ._follower import PacedFollower
from ._model import ONE_KEY, PARTITIONS, TYPES_KEY, KeyEntry, bucket_name, key_of, one_key_prefix, partition_of
from ._release_options import release_of
from ._releases._conversion import StateConverter
from ._releases._fields import described_fields, message_changes
from ._store import READS_AT_ONCE

CHUNK = 4096


async def read_states(node: Speaker, entity: Entity, *, name: str | None = None) -> AsyncGenerator[tuple[str, Any]]:
    """Yield each key of an entity with its committed state, in no particular order. No copy needs to run.

    The result is not a snapshot. A key that exists during the whole iteration is yielded once, and a key that is
    created or deleted meanwhile may be missing. The iterator holds the names of a sixteenth of the keys in memory,
    about 16 MiB of small states, and one large state.

    A key whose fields are all zero or empty counts as deleted, and is not yielded unless it has a pending reminder. To
    list such keys, give the state a field that is always set. The key of a singleton is "state".

    With identities, the node needs the identity of an operator or of the entity. With sites, it must be connected to
    the entity's home site.

    Args:
        node: A `Node` or a `Context`.
        entity: An instance of the class, which is not started. Its `upgrade_state` converts older states, but nothing
            is written.
        name: The agent name, if the entity does not run under its default name.

    Raises:
        AgentNotFound: The entity has never run.
        Unauthorized: The identity may not read the entity.
        SchemaMismatch: The class would misread the states, or a key's state cannot be parsed or converted.
        StorageFailed, NotConnected: The broker is unavailable, or a large state changes faster than it can be read.
            Start the iteration again.
    """
    if not isinstance(cast("object", entity), Entity) or not hasattr(type(entity), "state"):
        raise ConfigurationError(
            f"read_states: {entity!r:.80} is not an instance of an entity with a state. Pass one, as in "
            "read_states(node, Orders())."
        )
    name = check_name(default_name_of(entity) if name is None else name, "entity")
    scan = BucketScan(*transport_and_realm(node), name, BUCKET if is_singleton(entity) else "")
    converter = _converter(entity, name, await scan.record())
    reader = EntryReader(scan.read)
    for partition in [partition_of(ONE_KEY)] if is_singleton(entity) else range(PARTITIONS):
        async with aclosing(scan.entries(partition)) as entries:
            async for stored in entries:
                key = key_of(stored.subject)
                entry, _ = await reader.complete(key, stored)
                if (state := _state(converter, key, entry)) is not None:
                    yield key, state


def _converter(entity: Entity, name: str, record: EntityTypes) -> StateConverter:
    release = release_of(entity, ())
    history = decode_history(record.history)
    causes: list[str] = []
    if history and history[-1].version > release.version:
        causes = [f"they have state_version {history[-1].version}"]
    elif history and history[-1].version < release.version and type(entity).upgrade_state is Entity.upgrade_state:
        causes = [f"they have state_version {history[-1].version}, and the class has no upgrade_state"]
    elif not release.converts(record):
        changes = message_changes(described_fields(record.files, record.state), release.state.DESCRIPTOR)
        causes = [change.cause for _, change in changes]
    if causes:
        raise SchemaMismatch(
            f"{type(entity).__name__} would misread the states of {name!r}, because {causes[0]}. Use the class of the "
            "deployed release."
        )
    converter = StateConverter(release)
    converter.follow(record)
    return converter


def _state(converter: StateConverter, key: str, entry: KeyEntry) -> Message | None:
    """Return None for a deleted key, which leaves an empty marker or the tombstones of its series."""
    try:
        if not entry.state and all(each.cancelled for each in entry.reminders):
            return None
        return converter.state.FromString(converter.current(key, entry).state)
    except DecodeError as error:
        raise SchemaMismatch(
            f"the stored state of key {key!r} is not a {full_name(converter.state)} ({error}). Use the class of the "
            "deployed release, or delete the key."
        ) from error


class BucketScan:
    """Reads an entity's bucket without creating or changing it. Only an agent with one key has a `shared_bucket`."""

    def __init__(self, transport: Transport, realm: str, name: str, shared_bucket: str) -> None:
        self._transport = transport
        self._realm = realm
        self.name = name
        bucket = f"{realm}_{shared_bucket or bucket_name(name)}"
        self._stream = f"KV_{bucket}"
        self._prefix = f"$KV.{bucket}.{one_key_prefix(name) if shared_bucket else ''}"

    async def record(self) -> EntityTypes:
        """Return the record of the entity's releases."""
        transport = self._transport
        stored = None
        try:
            with suppress(NoStream):
                if not isinstance(transport, DomainTransport) or await transport.stream_layout(self._stream):
                    _, (stored,) = await read_current(transport, self._stream, [self._prefix + TYPES_KEY])
        except Unauthorized:
            raise Unauthorized(
                f"this identity may not read the entity {self.name!r}. Use an operator's identity, and check that "
                "the realm declares the entity."
            ) from None
        if stored is None or not stored.body:
            raise AgentNotFound(
                f"realm {self._realm!r} has no entity {self.name!r}. Pass a name from `agentbus entity ls`."
            )
        return EntityTypes.FromString(stored.body)

    async def read(self, names: Sequence[str]) -> Sequence[StoredMessage | None]:
        """Return the last write of each name in the bucket."""
        return (await read_current(self._transport, self._stream, [self._prefix + each for each in names])).messages

    async def entries(self, partition: int) -> AsyncGenerator[StoredMessage]:
        """Yield one message for each key of a partition, including the deleted keys."""
        pattern = f"{self._prefix}key.{partition}.*"
        end = (await read_current(self._transport, self._stream)).state.last
        unread = set(await self._transport.subjects(self._stream, pattern))
        position = 0
        with closing(PacedFollower(self._transport, self._stream, [pattern])) as follower:
            while unread and position < end:
                if not (messages := await follower.read(position, CHUNK)):
                    # This read reports an outage. Otherwise the subscription is slow, or keys have been purged.
                    _, (newest,) = await read_current(self._transport, self._stream, [pattern])
                    end = min(end, newest.sequence if newest else 0)
                    follower.expected = end
                for message in messages:
                    position = message.sequence
                    if message.subject in unread:
                        unread.remove(message.subject)
                        yield message
        rest = sorted(unread)
        for start in range(0, len(rest), READS_AT_ONCE):
            _, found = await read_current(self._transport, self._stream, rest[start : start + READS_AT_ONCE])
            for message in filter(None, found):
                yield message

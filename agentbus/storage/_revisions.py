"""Numbers the writes of a bucket, so that no revision is used again after a restore from a backup.

A restored stream reuses the sequence numbers of the writes that it has lost. A watch that continued after such a number
would miss changes, and a compare-and-set or a fencing token would match another write. The stream itself cannot skip
far enough, because nats-server lists each skipped number among the deleted messages.

A restore therefore records an offset in the stream's metadata, and a revision is a sequence number plus the offset that
applied when the message was stored. The offset is the time of the restore in microseconds. It thus exceeds the lost
revisions, even those that an earlier restore of the same backup has given out.

A bucket that the backup lacks may have given out revisions too. The restore therefore also records an offset in the
realm's stream of seen events, and each bucket that is created later copies that offset.

The buckets of agentbus's own features have no offsets, because those features also read their streams directly. The
bucket ``checkpoints`` records them nevertheless, but applies them only to the fencing tokens that singletons receive.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace

from .._support._storage_defaults import ENTITY_PREFIX, GATEWAY_BUCKET, IMPOSSIBLE_SEQUENCE, STORAGE_S
from ..errors import StorageFailed
from ..messaging._durable._durable_streams import seen_spec
from ..transports._extensions import extensions_of
from ..transports._interface import StreamSpec, Transport, makes_streams

KEY = "agentbus-revision-offsets"
_OWN_BUCKET = re.compile(rf"checkpoints|{GATEWAY_BUCKET}|{ENTITY_PREFIX}.+|escrow-.+|shard-.+-leases")


def has_offsets(bucket: str) -> bool:
    """Return whether the revisions of the bucket with this name, which lacks the realm, include offsets."""
    return not _OWN_BUCKET.fullmatch(bucket)


def records_offsets(bucket: str) -> bool:
    """Return whether a restore records an offset for the bucket with this name, which lacks the realm."""
    return bucket == "checkpoints" or has_offsets(bucket)


@dataclass(frozen=True, slots=True)
class Revisions:
    """Converts between the sequence numbers and the revisions of one bucket.

    Attributes:
        offsets: For each restore, oldest first, the last restored sequence number and the offset of the later ones.
    """

    offsets: tuple[tuple[int, int], ...] = ()

    @classmethod
    def from_metadata(cls, stream: str, metadata: Mapping[str, str]) -> Revisions:
        """Read the offsets of a stream. Raises `StorageFailed`."""
        try:
            return cls(tuple((int(end), int(offset)) for end, offset in json.loads(metadata.get(KEY, "[]"))))
        except TypeError, ValueError:
            raise StorageFailed(
                f"the metadata {KEY!r} of stream {stream!r} is invalid. Undo the change, or restore a backup."
            ) from None

    def metadata_after_restore(self, end: int, now_s: float) -> dict[str, str]:
        """Return the metadata for a restore that has left the stream at the sequence number `end`."""
        return {KEY: json.dumps([*self.offsets, (end, self._next_offset(now_s))])}

    def metadata_for_new_buckets(self, now_s: float) -> dict[str, str]:
        """Return the metadata that replaces these offsets of a realm after a restore, and that new buckets copy."""
        return {KEY: json.dumps([(0, self._next_offset(now_s))])}

    def _next_offset(self, now_s: float) -> int:
        return max([int(now_s * 1e6), *(earlier + 1 for _, earlier in self.offsets)])

    def of(self, sequence: int) -> int:
        """Return the revision of a message."""
        for end, offset in reversed(self.offsets):
            if sequence > end:
                return sequence + offset
        return sequence

    def sequence(self, revision: int) -> int:
        """Return the sequence number of a revision, or `IMPOSSIBLE_SEQUENCE` if a restore has lost the revision."""
        for offset in (0, *(offset for _, offset in self.offsets)):
            if revision >= offset and self.of(revision - offset) == revision:
                return revision - offset
        return IMPOSSIBLE_SEQUENCE if self.offsets else revision


NEVER_RESTORED = Revisions()


async def with_realm_offset(
    transport: Transport, realm: str, spec: StreamSpec, timeout_s: float = STORAGE_S
) -> StreamSpec:
    """Add the offset of a restored realm to a bucket's spec. An existing bucket keeps its own offsets.

    The spec of any other stream is returned unchanged. Raises `StorageFailed`.
    """
    bucket = spec.name.removeprefix(f"KV_{realm}_")
    if not makes_streams(transport) or bucket == spec.name or not records_offsets(bucket):
        return spec
    metadata = await extensions_of(transport).stream_metadata(seen_spec(realm, 1).name, timeout_s)
    return replace(spec, metadata={**spec.metadata, KEY: metadata[KEY]}) if KEY in metadata else spec

"""Find the events that durable handlers may have skipped while a server ran with a damaged log.

A consumer skips a message that its server cannot read, and the gap looks like the gaps that filters leave. The
repair removes the only evidence, so this search comes first. An event is affected if the damaged store lacks it, the
other servers have it, and a consumer of its subject has passed it since the store was last found intact.

The positions come from the store's own files, so that healthy servers need no request.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from ...transports.embedded._store_check import STORE
from ...transports.nats._domain_access import jetstream_of
from ...transports.nats._replica_probes import ReplicaProbes, delivery_position
from ...transports.nats._transport import NatsTransport
from ._last_copies import readable_copy

HEADERS_AT_ONCE = 2048
SKIPPED = "possibly skipped by consumer"
"""The start of each finding."""


class StoredPosition(NamedTuple):
    """A consumer's subjects, and the sequence numbers up to which its messages are settled and delivered."""

    filters: list[str]
    settled: int
    delivered: int


type StoredPositions = Mapping[Path, StoredPosition]
"""The positions by the folders of their consumers."""


def stored_positions(data: Path) -> StoredPositions:
    """Read the positions of the log's durable consumers in a data folder."""
    positions: dict[Path, StoredPosition] = {}
    for folder in (data / STORE).glob("jetstream/*/streams/agentbus_*_log/obs/*/"):
        with suppress(OSError, ValueError):  # The consumer is new or deleted, or its files are damaged or encrypted.
            config = json.loads((folder / "meta.inf").read_bytes())
            # Two bytes name the format. Each position is a number of deliveries and a sequence number.
            acknowledged, settled, deliveries, delivered, *_ = _varints((folder / "o.dat").read_bytes()[2:42])
            filters = config.get("filter_subjects") or [config.get("filter_subject") or ">"]
            positions[folder] = StoredPosition(filters, delivered if acknowledged == deliveries else settled, delivered)
    return positions


def _varints(data: bytes) -> Iterator[int]:
    number = shift = 0
    for byte in data:
        number |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            yield number
            number = shift = 0


async def skipped_events(cluster: NatsTransport, data: Path, *intact: StoredPositions) -> list[str]:
    """Describe what each consumer of a stopped server may have skipped. Raises `AgentBusError` or `OSError`.

    Args:
        cluster: A connection to the other servers.
        intact: The positions at the start of the last checks that have found no damage.
    """
    passed: dict[Path, StoredPosition] = {}
    for folder, position in stored_positions(data).items() if intact else ():
        start = min(earlier[folder].settled if folder in earlier else 0 for earlier in intact)
        if start < position.delivered:
            passed[folder] = position._replace(settled=start)
    findings: list[str] = []
    for stream in sorted({folder.parents[1] for folder in passed}):
        consumers = {folder.name: position for folder, position in passed.items() if folder.parents[1] == stream}
        gaps = await _gaps(data, stream, min(each.settled for each in consumers.values()))
        for name, position in sorted(consumers.items()):
            if lost := await _lost_ranges(cluster, stream.name, position, gaps):
                findings.append(f"{SKIPPED} {name}: events {', '.join(lost)} of {stream.name}")
    return findings


async def _gaps(data: Path, stream: Path, after: int) -> list[range]:
    """Return the sequence numbers after `after` for which a stream's folder has no readable message."""
    gaps: list[range] = []
    async with readable_copy(data, stream) as local:
        with closing(ReplicaProbes(jetstream_of(local), stream.name)) as probes:
            probe = (await probes.place([""], after + 1, bodies=False))[""]
            while deliveries := await probes.read(probe, HEADERS_AT_ONCE):
                for _, _, reply, _ in deliveries:
                    if (sequence := delivery_position(reply)[0]) > after + 1:
                        gaps.append(range(after + 1, sequence))
                    after = sequence
    return [*gaps, range(after + 1, 1 << 63)]


async def _lost_ranges(cluster: NatsTransport, stream: str, position: StoredPosition, gaps: list[range]) -> list[str]:
    """Describe the parts of the gaps that a consumer has passed, each from its first event that the cluster has."""
    lost: list[str] = []
    following = 0  # the consumer's next event at the last request
    for gap in gaps:
        first = max(gap.start, position.settled + 1)
        last = min(gap.stop - 1, position.delivered)
        if following < first <= last:
            events = [await cluster.after(stream, pattern, first - 1) for pattern in position.filters]
            following = min((event.sequence for event in events if event), default=1 << 63)
        if first <= following <= last:
            lost.append(f"{following} to {last}")
    return lost

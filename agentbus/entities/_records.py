"""Converts a partition to and from its record, which is all that one holder passes on to the next."""

from __future__ import annotations

from ..messaging._durable._log_witness import LogWitness
from ..messaging._durable._retry_policy import Attempts
from ._attempts import AttemptHistory
from ._codec import (
    EntityOpenKey,
    EntityPartition,
    EntityTick,
    decode_chunks,
    decode_outbox,
    encode_chunks,
    encode_outbox,
)
from ._key_samples import KeySamples
from ._machine import Partition
from ._model import Tick
from ._partition_header import CommitFence


def encode_record(partition: Partition, holder: EntityPartition) -> bytes:
    """Serialize a partition as it is without its waiting outcomes. `holder` has the fields that describe this copy."""
    wire = EntityPartition(
        position=partition.position, time_s=partition.time_s, commit=partition.commit, restores=partition.restores
    )
    wire.position_s = partition.position_s
    wire.oldest, wire.oldest_s = partition.oldest
    wire.handled_s = partition.handled_s
    wire.MergeFrom(holder)
    if partition.gives_up:
        wire.holder = ""
    for lane, first, attempts in partition.open_keys():
        added = wire.open.add(
            key=lane.key, first=first, last=lane.last, crashes=lane.history.crashes, time_s=lane.recorded_s
        )
        if lane.unverified:
            added.unverified.extend(sorted(lane.unverified))
        if attempts is not None:
            added.attempted = lane.history.sequence
            added.running = lane.history.running
            added.cancelled = attempts.cancelled
            added.attempts = attempts.begun
            added.charged = attempts.charged
            added.first_attempt_s = attempts.first_s
            added.sent = lane.history.sent
    if samples := partition.key_samples.to_store(partition.lanes.values()):
        wire.key_samples.extend(samples)
    for name, tick in partition.ticks.items():
        wire.ticks[name].CopyFrom(EntityTick(**tick._asdict()))
    if partition.loose:
        wire.loose.update(partition.loose)
    if partition.outbox_chunks:
        wire.outbox_chunks.CopyFrom(encode_chunks(partition.outbox_chunks))
    elif partition.outbox:
        return wire.SerializeToString() + encode_outbox(partition.outbox)  # Concatenation merges protobuf messages.
    return wire.SerializeToString()


def decode_record(number: int, wire: EntityPartition, revision: int = 0, *, crashed: bool) -> Partition:
    """Build a partition for its next holder. If the last holder has `crashed`, its running attempts count."""
    partition = Partition(
        number,
        position=wire.position,
        time_s=wire.time_s,
        position_s=wire.position_s,
        oldest=LogWitness(wire.oldest, wire.oldest_s),
        handled_s=wire.handled_s,
        commit=wire.commit,
        outbox=decode_outbox(wire),
        outbox_chunks=decode_chunks(wire.outbox_chunks),
        loose=dict(wire.loose),
        restores=tuple(wire.restores),
        ticks={name: Tick(each.id, each.began_s, each.attempts, each.running) for name, each in wire.ticks.items()},
        key_samples=KeySamples(wire.key_samples),
        fence=CommitFence(revision=revision),
        recovering=crashed,
    )
    for each in wire.open:
        partition.lane(each.key).inherit(
            each.first, each.last, each.unverified, _history_of(each, crashed=crashed), each.time_s
        )
    return partition


def _history_of(key: EntityOpenKey, *, crashed: bool) -> AttemptHistory:
    suspect = crashed and (key.running or not key.attempts)  # A key that waited for a retry has caused nothing.
    return AttemptHistory(
        attempts=Attempts(key.attempts, key.charged, key.first_attempt_s, key.cancelled) if key.attempts else None,
        sequence=key.attempted,
        running=key.running and not crashed,
        crashes=key.crashes + suspect,
        suspect_until=key.last,
        sent=key.sent,
    )

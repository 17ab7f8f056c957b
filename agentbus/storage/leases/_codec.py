"""Encodes the stored record of a lease."""

from __future__ import annotations

from google.protobuf.message import DecodeError

from ...wire.v1 import leases_pb2 as wire
from ._model import Holder, LeaseRecord


def encode(record: LeaseRecord) -> bytes:
    holder = record.holder
    return wire.LeaseRecord(
        name=holder.name,
        epoch=holder.epoch,
        node=holder.node,
        token=record.token,
        stale_ms=round(record.stale_s * 1000.0),
    ).SerializeToString()


def decode(value: bytes) -> LeaseRecord:
    """Decodes a stored value. An invalid one counts as a lease without a living holder, and goes stale."""
    read = wire.LeaseRecord()
    try:
        read.ParseFromString(value)
    except DecodeError:
        read = wire.LeaseRecord(name="?")
    holder = Holder(name=read.name, epoch=read.epoch, node=read.node)
    return LeaseRecord(holder=holder, token=read.token, stale_s=read.stale_ms / 1000.0)

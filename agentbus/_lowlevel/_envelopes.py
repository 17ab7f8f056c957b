"""Finds the application's message inside the messages that carry a submitted request, a signal or a job."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from google.protobuf.message import DecodeError

from .._support._subjects import type_name
from .._turns._codec import TurnAsked
from .._turns._signal_codec import TurnSignal
from ..bidding._codec import CallForProposals
from ..messaging._encoding._serialization import full_name

_ASKED, _SIGNAL, _CALL = map(full_name, (TurnAsked, TurnSignal, CallForProposals))
ENVELOPES = frozenset({_ASKED, _SIGNAL, _CALL})
"""The types whose payloads can contain a message of the application."""


class Enclosed(NamedTuple):
    """A message inside an envelope. If `type` is empty, the last token of the envelope's subject names the type."""

    type: str
    payload: bytes


def enclosed(envelope_type: str, payload: bytes) -> Enclosed | None:
    """Return the message that an envelope sends.

    Return None if it sends nothing new, like the repeated call for a job, or the copy of a request that its receiver
    stores.
    """
    with suppress(DecodeError):
        if envelope_type == _SIGNAL:
            return Enclosed("", TurnSignal.FromString(payload).payload)
        if envelope_type == _CALL and not (call := CallForProposals.FromString(payload)).repeats:
            return Enclosed(call.type, call.job)
        # A request has no id until its receiver has accepted it.
        if envelope_type == _ASKED and (asked := TurnAsked.FromString(payload)).submission.type and not asked.id:
            return Enclosed(asked.submission.type, asked.request)
    return None


def type_in_subject(subject: str) -> str:
    """Return the type of the job or the signal that is sent to `subject`."""
    return type_name(subject.rpartition(".")[2])

"""Check before a retry whether the receivers would refuse a dead letter's signature again.

After ``realm rotate --cut``, no node can distinguish a genuine event from a forged one. An operator who trusts the
event marks the `ReturnedEvent` as accepted. The operator signs that message, and receivers accept it from no other
role. They still verify the original signature, as if its key were valid and its age did not matter.
"""

from __future__ import annotations

from math import inf

from google.protobuf.message import DecodeError

from ...errors import NotYetTrusted, Refused, SchemaMismatch, Unauthorized
from .._encoding._serialization import SEALED, ReturnedEvent
from .._pipeline._frame_decoder import FrameDecoder


def checked_return(decoder: FrameDecoder, number: int, event: ReturnedEvent, *, accept: bool) -> ReturnedEvent:
    """Return the message that retries the letter `number`. Raises `Refused` if the event would be refused again."""
    if not event.body.startswith(SEALED) or (lenient := decoder.for_accepted()) is None:
        return event
    try:
        decoder.open(event.subject, event.body, "", "", True, event.stored_s or inf)
    except NotYetTrusted, SchemaMismatch:  # The receiver may know newer keys or formats.
        return event
    except Unauthorized as error:
        reason = error
    else:
        return event
    try:
        frame, opened = lenient.open(event.subject, event.body, "", "", True, event.stored_s or inf)
        if frame.type == ReturnedEvent.DESCRIPTOR.full_name and opened is not None and opened.role == "operator":
            event = ReturnedEvent.FromString(b"".join(frame.payloads))  # The key of an earlier retry was cut.
    except (Unauthorized, SchemaMismatch, DecodeError, UnicodeDecodeError) as error:
        raise Refused(
            f"dead letter {number} would be refused again ({error}). Publish the event again, and drop the letter. "
            "Subscribers that have already handled the event will handle it again."
        ) from None
    if not accept:
        raise Refused(
            f"dead letter {number} could be forged ({reason}). Inspect it with `agentbus dead show {number}`. If it is "
            "genuine, retry it with --accept, or with accept=True."
        )
    event.accepted = True
    return event

"""Converts several fields of a `Cause` to and from the one string ``tab`` that they share on the wire. Does no I/O.

A message has at most one of these meanings, except that `letter_retry` implies a shared automatic id. The strings are
part of stored receipts and of idempotency keys, so they must never change.
"""

from __future__ import annotations

from ._model import Cause

_OUTBOX = "outbox"
_RETRY = "retry "
_CHOOSING_KEY = f"{_RETRY}key "
"""It starts with `_RETRY`, so `decode_tab` must check it first."""
_AUTOMATIC = "automatic "
_CONSTANTS = {
    _OUTBOX: Cause(from_outbox=True),
    **{_AUTOMATIC + kind: Cause(automatic_id=kind) for kind in ("own", "shared", "strict")},
}
_MAX_DIGITS = 20


def encode_tab(cause: Cause) -> str:
    """Return the string for the wire, which is empty for most messages."""
    if cause.from_outbox:
        return _OUTBOX
    if cause.automatic_id and not cause.letter_retry:
        return _AUTOMATIC + cause.automatic_id
    return cause.tab or cause.calling_key or id_namespace(cause)


def id_namespace(cause: Cause) -> str:
    """Return the string that distinguishes an event from other events with the same stable id, if it has one."""
    if cause.choosing_key:
        return _CHOOSING_KEY + cause.choosing_key
    return f"{_RETRY}{cause.letter_retry}" if cause.letter_retry else ""


def decode_tab(text: str) -> Cause:
    """Return an otherwise empty cause with the fields that a string from the wire stands for."""
    if constant := _CONSTANTS.get(text):
        return constant
    if text.startswith(_CHOOSING_KEY):
        return Cause(choosing_key=text.removeprefix(_CHOOSING_KEY))
    if text.startswith(_RETRY) and (number := text.removeprefix(_RETRY)).isdecimal() and len(number) <= _MAX_DIGITS:
        return Cause(letter_retry=int(number), automatic_id="shared")
    return Cause(tab=text) if "." in text else Cause(calling_key=text)

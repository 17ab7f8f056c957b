"""Reads time strings in the forms that people and databases write.

protobuf accepts only strict RFC 3339, and its error for a missing time zone does not name the cause.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime

from google.protobuf.timestamp_pb2 import Timestamp

_TIME = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d)"
    r"(?:[T ](?P<clock>\d\d:\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?)?"
    r" ?(?:(?P<utc>Z|UTC)|(?P<hours>[+-]\d\d)(?::?(?P<minutes>\d\d))?)?)?",
    re.ASCII | re.IGNORECASE,
)


def timestamp(time: datetime | str) -> Timestamp:
    """Convert a time string, or a `datetime`, which is UTC if it has no zone. Raises `ValueError`."""
    converted = Timestamp()
    if isinstance(time, str):
        converted.FromJsonString(rfc3339(time))
    else:
        converted.FromDatetime(time.replace(tzinfo=UTC) if time.utcoffset() is None else time)
    return converted


def rfc3339(text: str) -> str:
    """Return the time in the form that protobuf parses. A space may stand in place of ``T``.

    Raises:
        ValueError: the string is not a time, or it has no time zone.
    """
    found = _TIME.fullmatch(text.strip())
    if found is None:
        raise ValueError(f"{text[:60]!r} is not a time. Write it as in '2026-01-31T12:00:00Z'.")
    fraction = f".{found['fraction'][:9]}" if found["fraction"] else ""
    local = f"{found['date']}T{found['clock'] or '00:00'}:{found['second'] or '00'}{fraction}"
    if not found["utc"] and not found["hours"]:
        raise ValueError(f"{text!r} has no time zone. Write '{local}Z' for UTC, or add an offset such as +01:00.")
    written = f"{local}Z" if found["utc"] else f"{local}{found['hours']}:{found['minutes'] or '00'}"
    try:
        datetime.fromisoformat(written)
    except ValueError as error:
        raise ValueError(f"{text[:60]!r} is not a valid time: {error}.") from None
    return written

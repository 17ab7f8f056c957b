"""Ask the running nodes which keys they know."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING

from agentbus._inspection._queries import CommandConnection
from agentbus.errors import Unauthorized

if TYPE_CHECKING:
    from agentbus.security.enroller._key_updates import KeyStatus

QUIET_S = 1.0
"""Seconds without a further reply after which the survey ends."""


async def survey(link: CommandConnection, realm: str, timeout_s: float) -> list[KeyStatus]:
    """Return the nodes' replies, or nothing if this role may not use discovery."""
    from agentbus.security.enroller._key_updates import survey_subject

    with suppress(Unauthorized):
        replies = await link.collect(survey_subject(realm), timeout_s=timeout_s, quiet_s=QUIET_S)
        return [status for status in map(_status, replies) if status is not None]
    return []


def _status(reply: bytes) -> KeyStatus | None:
    from agentbus.security.enroller._key_updates import KeyStatus

    with suppress(ValueError, KeyError, TypeError, OverflowError, RecursionError):  # Any member can reply.
        return KeyStatus.of_json(json.loads(reply))
    return None

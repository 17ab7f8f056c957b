"""Ask the running nodes which keys they know, and find the nodes of older releases, which do not reply."""

from __future__ import annotations

import json
from contextlib import aclosing, suppress
from time import time
from typing import TYPE_CHECKING

from agentbus._inspection._discovery import Census, read_services
from agentbus._inspection._queries import CommandConnection
from agentbus._support._subjects import node_of
from agentbus.errors import ConnectionFailed, DeadlineExceeded, NoResponders, Unauthorized

if TYPE_CHECKING:
    from agentbus.security.enroller._key_updates import KeyStatus
    from agentbus.security.realm._operator_folder import RealmFolder

QUIET_S = 1.0
"""Seconds without a further reply after which the survey ends."""


async def survey(link: CommandConnection, realm: str, timeout_s: float) -> list[KeyStatus]:
    """Return the nodes' replies, or nothing if this role may not use discovery."""
    from agentbus.security.enroller._key_updates import survey_subject

    with suppress(Unauthorized):
        replies = await link.collect(survey_subject(realm), timeout_s=timeout_s, quiet_s=QUIET_S)
        return [status for status in map(_status, replies) if status is not None]
    return []


async def silent_nodes(link: CommandConnection, realm: RealmFolder, timeout_s: float) -> set[str]:
    """Return the running nodes that do not reply to the survey."""
    from agentbus.security.enroller._key_updates import survey_subject

    if not (silent := await _running_nodes(link, realm, timeout_s)):
        return silent
    with suppress(DeadlineExceeded, NoResponders):
        async with aclosing(link.answers(survey_subject(realm.public.realm), b"", None, idle_s=timeout_s)) as replies:
            async for reply, _ in replies:
                if (status := _status(reply)) is not None:
                    silent.discard(status.node)
                if not silent:
                    return silent
    return silent & await _running_nodes(link, realm, timeout_s)  # A short command may have ended meanwhile.


async def _running_nodes(link: CommandConnection, realm: RealmFolder, timeout_s: float) -> set[str]:
    """Discovery misses the nodes without agents, and the servers' lists miss the nodes at sites."""
    from agentbus.security.enroller._connected_keys import connected_keys

    services = read_services((), await link.collect("$SRV.PING", timeout_s=timeout_s, census=Census()))
    nodes = {node_of(each.node) for each in services if each.realm == realm.public.realm}
    with suppress(ConnectionFailed, Unauthorized):  # `known_members` reports these errors.
        connected = await connected_keys(realm, int(time()), timeout_s=timeout_s, open_only=True)
        nodes |= {each.node for each in connected if each.role not in ("approver", "joiner")}  # These may not reply.
    return nodes


def _status(reply: bytes) -> KeyStatus | None:
    from agentbus.security.enroller._key_updates import KeyStatus

    with suppress(ValueError, KeyError, TypeError, OverflowError, RecursionError):  # Any member can reply.
        return KeyStatus.of_json(json.loads(reply))
    return None

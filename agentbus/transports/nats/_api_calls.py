"""Call the JetStream API through the connection of a command or of a node.

A cluster without a leader drops or refuses a call. An operator often starts a command just after a server has failed,
so a command that reads only once uses `allow_for_election`. The dashboard and the nodes soon read again anyway.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from functools import partial
from typing import Any, Protocol

from ...errors import DeadlineExceeded, NoResponders, StorageFailed
from .._interface import Headers, Transport
from ._jetstream import NO_LEADER, NO_LEADER_REMEDY, ApiError
from ._paging import list_entries
from ._transport import NatsTransport

LIST_S = 7.0
"""The shortest timeout for a cluster's list. The cluster waits for 4 s if an entry is on a server that is down."""
ELECTION_S = 10.0
"""Seconds within which the servers replace a leader that has failed."""
RETRY_DELAY_S = 0.25
_READS = ("STREAM.LIST", "STREAM.INFO.", "CONSUMER.LIST.")


class ApiConnection(Protocol):
    """A transport, and a way to receive the reply to a request.

    Attributes:
        election_deadline: A read that starts before this loop time is repeated if no leader answers it.
    """

    transport: Transport
    election_deadline: float

    async def ask(
        self, subject: str, body: bytes, headers: Headers | None, *, timeout_s: float
    ) -> tuple[bytes, Headers]:
        """Return the body and headers of the first reply."""
        ...


def allow_for_election(link: ApiConnection) -> None:
    """Let the connection's next reads wait for an election that may be in progress."""
    if _is_clustered(link):
        link.election_deadline = asyncio.get_running_loop().time() + ELECTION_S


async def call_jetstream(
    link: ApiConnection, call: str, request: Mapping[str, Any], timeout_s: float
) -> dict[str, Any]:
    """Call ``$JS.API.{call}``. Raises `StorageFailed` (`ApiError` for an error reply) or `Unauthorized`."""
    try:
        while call.startswith(_READS) and asyncio.get_running_loop().time() < link.election_deadline:
            if (reply := await _complete_reply(link, call, request, timeout_s)) is not None:
                return reply
            await asyncio.sleep(RETRY_DELAY_S)
        return await _call_once(link, call, request, timeout_s)
    except NoResponders, DeadlineExceeded:
        raise StorageFailed(
            f"JetStream did not answer {call}. Check that JetStream is enabled, that most servers are running and have "
            "free disk space, and that this user may make the call."
        ) from None


async def _complete_reply(
    link: ApiConnection, call: str, request: Mapping[str, Any], timeout_s: float
) -> dict[str, Any] | None:
    """Return the reply, or None if the cluster or an entry of the requested list seems to have no leader."""
    try:
        reply = await _call_once(link, call, request, timeout_s)
    except DeadlineExceeded:
        return None
    except ApiError as error:
        if error.number != NO_LEADER:
            raise
        return None
    return None if reply.get("missing") else reply


async def _call_once(link: ApiConnection, call: str, request: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
    body, _ = await link.ask(f"$JS.API.{call}", json.dumps(request).encode(), None, timeout_s=timeout_s)
    reply: dict[str, Any] = json.loads(body)
    if error := reply.get("error"):
        reason, number = error.get("description", "no reason given"), error.get("err_code", 0)
        remedy = f" {NO_LEADER_REMEDY}" if number == NO_LEADER else ""
        raise ApiError(f"JetStream refused {call}: {reason}.{remedy}", number, reason)
    return reply


async def list_all(
    link: ApiConnection, call: str, key: str, timeout_s: float
) -> tuple[list[dict[str, Any]], list[str]]:
    """Return the entries of all pages of a list, and the names of those whose servers did not answer."""
    if _is_clustered(link):
        timeout_s = max(timeout_s, LIST_S)
    return await list_entries(partial(call_jetstream, link, call, timeout_s=timeout_s), key)


def _is_clustered(link: ApiConnection) -> bool:
    return isinstance(link.transport, NatsTransport) and link.transport.clustered

"""Call the JetStream API without retries, through the connection of a command or of a node."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Protocol

from ...errors import DeadlineExceeded, NoResponders, StorageFailed
from .._interface import Headers, Transport
from ._jetstream import ApiError
from ._transport import NatsTransport

LIST_S = 7.0
"""The shortest timeout for a cluster's list. The cluster waits for 4 s if an entry is on a server that is down."""


class ApiConnection(Protocol):
    """A transport, and a way to receive the reply to a request."""

    transport: Transport

    async def ask(
        self, subject: str, body: bytes, headers: Headers | None, *, timeout_s: float
    ) -> tuple[bytes, Headers]:
        """Return the body and headers of the first reply."""
        ...


async def call_jetstream(
    link: ApiConnection, call: str, request: Mapping[str, Any], timeout_s: float
) -> dict[str, Any]:
    """Call ``$JS.API.{call}`` once. Raises `StorageFailed` (`ApiError` for an error reply) or `Unauthorized`."""
    try:
        body, _ = await link.ask(f"$JS.API.{call}", json.dumps(request).encode(), None, timeout_s=timeout_s)
    except (NoResponders, DeadlineExceeded):
        raise StorageFailed(
            f"JetStream did not answer {call}. Check that JetStream is enabled, that most servers are running and have "
            "free disk space, and that this user may make the call."
        ) from None
    reply: dict[str, Any] = json.loads(body)
    if error := reply.get("error"):
        reason = error.get("description", "no reason given")
        raise ApiError(f"JetStream refused {call}: {reason}.", error.get("err_code", 0), reason)
    return reply


async def list_all(
    link: ApiConnection, call: str, key: str, timeout_s: float
) -> tuple[list[dict[str, Any]], list[str]]:
    """Return the entries of all pages of a list, and the names of those whose servers did not answer."""
    if isinstance(link.transport, NatsTransport) and link.transport.clustered:
        timeout_s = max(timeout_s, LIST_S)
    entries: list[dict[str, Any]] = []
    missing: list[str] = []
    offset = 0
    while True:
        page = await call_jetstream(link, call, {"offset": offset}, timeout_s)
        entries += page.get(key) or ()
        missing += page.get("missing") or ()
        offset += page["limit"]
        if offset >= page["total"]:
            return entries, missing

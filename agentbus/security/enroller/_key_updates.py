"""Carry the operator's statement about the keys (see `_realm_keys`) from the enrollers to the running nodes.

Each node polls all enrollers. An enroller sends its statement only if the node has a different version, and sends a
changed statement at once to the nodes that have polled recently. Polling covers restarts, reconnections and broken
uplinks alike, and needs no storage, which may be down or restored from a backup.

The messages are not signed frames, because a node that is behind may not know the enroller's issuer. They travel
between inboxes, which the permissions and the uplinks allow.

A poll is a plain request to ``{realm}.in.{enroller}.keys``, for the nodes ``enroller`` and ``enroller-N``. Its body is
the first 32 hexadecimal digits of the SHA-256 of the node's newest JWT, or ``none``. The reply is a line with the
public signing keys that the enroller can use. A different JWT follows that line, compressed with zlib. On
``$SRV.KEYS.{realm}``, nodes send a `KeyStatus` as JSON to ``agentbus doctor``.
"""

from __future__ import annotations

import asyncio
import json
import re
import secrets
import zlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from hashlib import sha256
from typing import Any, NamedTuple

from ..._concurrency._tasks import cancel_and_wait, restarting, spawn, wait_for_event
from ...errors import AgentBusError, Unauthorized
from ...transports._interface import Headers, Subscription, Transport
from .._credentials import Credentials, RealmFile
from .._nkeys import Kind, public_nkey
from .._realm_keys import SELF_ISSUED, CurrentKeys
from ._enrolment_decisions import machine_node

POLL_S = 3.0
START_S = 1.0
"""Seconds for which a starting node waits for the first reply."""
MAX_POLLERS = 65536
MAX_STATEMENT = 1 << 20


class KeyStatus(NamedTuple):
    """A node's unsigned reply to `survey_subject`.

    Attributes:
        issued_s: The date of the node's newest statement.
        outdated: Whether the node's enrolment should be renewed under a newer signing key.
        trusted: The signing keys that the node trusts.
        revocations: The number of revoked keys that the node knows.
        file_issuer: The signing key of a read-only identity file that lacks the node's renewals, or an empty string.
    """

    node: str
    issued_s: int
    outdated: bool
    trusted: Sequence[str]
    revocations: int
    file_issuer: str

    @classmethod
    def of_json(cls, data: Mapping[str, Any]) -> KeyStatus:
        return cls(
            node=str(data["node"]),
            issued_s=int(data["issued_s"]),
            outdated=bool(data["outdated"]),
            trusted=[*map(str, data["trusted"])],
            revocations=int(data["revocations"]),
            file_issuer=str(data.get("file_issuer", "")),
        )


def survey_subject(realm: str) -> str:
    return f"$SRV.KEYS.{realm}"


def _poll_subject(realm: str, node: str) -> str:
    return f"{realm}.in.{node}.keys"


def _enroller_nodes(realm: RealmFile) -> list[str]:
    return ["enroller", *(machine_node(number) for number, url in enumerate(realm.urls, 1) if url)]


def _is_inbox(realm: str, subject: str) -> bool:
    """An unsigned query can name any reply subject, and must not make this node write to a stream."""
    return re.fullmatch(rf"{re.escape(realm)}\.in(\.[\w-]{{1,128}}){{2,3}}", subject) is not None


def _digest(statement: bytes) -> bytes:
    return sha256(statement).hexdigest()[:32].encode()


class KeyRelay:
    """Answers the nodes' polls for one enroller.

    A poll holds the digest of the node's newest statement. A reply holds a line with the enroller's public signing
    keys, followed by the compressed statement if its digest is different.
    """

    def __init__(self, transport: Transport, realm: str, node: str, current: Callable[[], tuple[str, str]]) -> None:
        """`current` returns the statement and the signing keys, separated by spaces, or raises `AgentBusError`."""
        self._transport = transport
        self._realm = realm
        self._current = current
        self._relayed = ("", "")
        self._digest = self._short_reply = self._full_reply = b""
        self._polled_s: dict[str, float] = {}  # by reply subject, with the oldest poll first
        self._now = asyncio.get_running_loop().time
        self._subscription = transport.subscribe(_poll_subject(realm, node), self._answer)

    def close(self) -> None:
        self._subscription.unsubscribe()

    def refresh(self) -> None:
        """Forget the nodes that have stopped polling, and send any change to the other nodes."""
        while self._polled_s and next(iter(self._polled_s.values())) < self._now() - 2 * POLL_S:
            del self._polled_s[next(iter(self._polled_s))]
        with suppress(AgentBusError):  # The enroller reports unreadable files, and the next poll repeats a lost reply.
            if (current := self._current()) != self._relayed:
                self._relayed = current
                statement, keys = map(str.encode, current)
                self._digest = _digest(statement)
                self._short_reply = keys + b"\n"
                self._full_reply = self._short_reply + zlib.compress(statement)
                for reply in self._polled_s:
                    self._transport.send(reply, self._full_reply)

    def _answer(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        if not _is_inbox(self._realm, reply):
            return
        if self._polled_s.pop(reply, None) is None:  # A starting node must not miss a change that was just made.
            self.refresh()
        if len(self._polled_s) < MAX_POLLERS:
            self._polled_s[reply] = self._now()
        with suppress(AgentBusError):
            self._transport.send(reply, self._short_reply if body == self._digest else self._full_reply)


class KeyFollower:
    """Polls the enrollers on one connection of an identity, and answers the survey of ``agentbus doctor``.

    Args:
        credentials, keys, file_issuer: Return the identity's current values.
        learn: Receives each verified version of the keys, which may be outdated.
    """

    def __init__(
        self,
        transport: Transport,
        credentials: Callable[[], Credentials],
        keys: Callable[[], CurrentKeys],
        learn: Callable[[CurrentKeys], None],
        file_issuer: Callable[[], str],
    ) -> None:
        self._transport = transport
        self._credentials = credentials
        self._keys = keys
        self._learn = learn
        self._file_issuer = file_issuer
        self._digest = b"none"
        self._available = b""  # the first line of the last reply
        self._unanswered = 0
        self._answered = asyncio.Event()
        self._subscriptions: list[Subscription] = []
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start polling, and wait briefly for the first reply."""
        own = self._credentials().enrolled
        inbox = f"{_poll_subject(own.realm, own.node)}.{secrets.token_hex(8)}"
        self._subscriptions.append(self._transport.subscribe(inbox, self._receive))
        if own.role != "approver":
            self._subscriptions.append(self._transport.subscribe(survey_subject(own.realm), self._report))
        self._task = spawn(restarting(partial(self._poll, inbox)), f"{own.node}: key updates")
        if own.role != "enroller":  # Its own relay has not started yet.
            await wait_for_event(self._answered, START_S)

    async def stop(self) -> None:
        await cancel_and_wait(self._task)
        while self._subscriptions:
            self._subscriptions.pop().unsubscribe()

    async def _poll(self, inbox: str) -> None:
        while True:
            realm = self._credentials().realm
            enrollers = _enroller_nodes(realm)
            self._unanswered = len(enrollers)
            with suppress(AgentBusError):  # The transport reports a lost connection.
                for node in enrollers:
                    self._transport.send(_poll_subject(realm.realm, node), self._digest, inbox)
            await asyncio.sleep(POLL_S)

    def _receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        self._unanswered -= 1
        if body:  # Otherwise, the broker reports that this enroller is not running.
            with suppress(Unauthorized, ValueError, zlib.error):
                self._read(body)
                self._answered.set()
        if self._unanswered <= 0:
            self._answered.set()

    def _read(self, body: bytes) -> None:
        available, _, compressed = body.partition(b"\n")
        keys = self._keys()
        if compressed:
            statement = zlib.decompressobj().decompress(compressed, MAX_STATEMENT)
            keys = CurrentKeys.of_statement(statement.decode(), self._credentials().realm)
            if keys.issued_s >= self._keys().issued_s:
                self._digest = _digest(statement)
        if compressed or available != self._available:
            self._available = available
            self._learn(replace(keys, available=frozenset(available.decode().split())))

    def _report(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        own, keys = self._credentials().enrolled, self._keys()
        issuer = public_nkey(own.issuer, Kind.ACCOUNT)
        status = KeyStatus(
            node=own.node,
            issued_s=keys.issued_s,
            outdated=own.role not in SELF_ISSUED and issuer not in keys.roles.get(own.role, ())[:1],
            trusted=[key for of_role in keys.roles.values() for key in of_role],
            revocations=len(keys.revoked),
            file_issuer="" if own.role in SELF_ISSUED else self._file_issuer(),
        )
        if _is_inbox(own.realm, reply):
            with suppress(AgentBusError):
                self._transport.send(reply, json.dumps(status._asdict()).encode())

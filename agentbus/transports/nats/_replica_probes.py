"""Reaches the single replicas of a stream through temporary consumers, which are called probes here.

The JetStream API answers only from a stream's leader. However, a cluster places a consumer with one replica on a random
server of the stream, where it counts and reads the local messages. Probes are created until each server has one.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Collection, Sequence
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any

from ..._concurrency._tasks import cancel, spawn, wait_for_event
from ...errors import AgentBusError, StorageFailed, Unauthorized
from .._interface import NO_RESPONDERS, Headers, StoredMessage
from .._stream_specs import MESSAGE_ID, own_headers
from ._jetstream import JetStream
from ._quorum import from_leader
from ._stream_configuration import nanoseconds

type Json = dict[str, Any]
type Delivery = tuple[str, bytes, str, Headers | None]
"""The subject, the body, the acknowledgement subject and the headers of a message."""
INFO_ATTEMPTS = 4
ANSWER_S = 5.0
HEDGE_S = 0.25
"""Seconds without an answer after which more probes are created, because a server may be down."""
PATIENCE_S = 2.0
"""Seconds for which a reader waits for further replicas when one has answered."""
MAX_HEDGES = 4
"""The servers may also be silent because they are overloaded, so few probes are added."""
MAX_PROBES = 48
LIFETIME_S = 4.0
"""Seconds after which a server deletes an unused probe. Agents may not delete it, and consumers are limited."""


class ReplicaProbes:
    """The probes of one stream. Each is represented by the reply to its creation. Methods raise as `JetStream.api`."""

    def __init__(self, jetstream: JetStream, stream: str, lifetime_s: float = LIFETIME_S) -> None:
        self._lifetime_s = lifetime_s
        self._jetstream, self._wire, self._stream = jetstream, jetstream.wire, stream
        self._names: list[str] = []
        self.created = 0

    async def call(self, verb: str, consumer: str = "", body: Json | None = None) -> Json:
        """Make a JetStream call for the stream, or for one of its consumers."""
        subject = f"$JS.API.{verb}.{self._stream}.{consumer}".removesuffix(".")
        what = f"the replicas of stream {self._stream!r} could not be compared"
        deadline = asyncio.get_running_loop().time() + ANSWER_S
        request, first = json.dumps(body or {}).encode(), None
        if verb == "CONSUMER.CREATE":  # All servers write each request to disk, so a slow request is not repeated.
            first = await self._jetstream.inbox.ask(
                self._jetstream.routed(subject), request, None, deadline, optional=True
            )
        return await self._jetstream.tried(subject, request, None, what, deadline, first, optional=True)

    async def stream_info(self) -> Json:
        """Return the leader's reply to ``STREAM.INFO``.

        A follower has ``active: 0`` if it has never responded, but also if it has responded while the leader wrote this
        reply. The request is then repeated, so that a busy follower is not mistaken for a stopped one.
        """
        deadline = asyncio.get_running_loop().time() + 3 * ANSWER_S
        info: Json = {}
        for _ in range(INFO_ATTEMPTS):
            info = await from_leader(lambda: self.call("STREAM.INFO"), deadline)
            if all(each.get("active") or each.get("offline") for each in info.get("cluster", {}).get("replicas", ())):
                break
        return info

    async def place(
        self,
        servers: Collection[str],
        start: int | None,
        filters: Sequence[str] = (),
        *,
        bodies: bool = True,
        patience_s: float = inf,
    ) -> dict[str, Json]:
        """Return a new probe for each server. It starts at a sequence number, or else at the end of the replica.

        With `patience_s`, the servers that have not answered in that time are omitted, unless none has answered.
        """
        config = {
            **({"deliver_policy": "by_start_sequence", "opt_start_seq": start} if start else {"deliver_policy": "new"}),
            "filter_subjects": list(filters),
            "headers_only": not bodies,
            "ack_policy": "none",
            "num_replicas": 1,
            "mem_storage": True,
            "inactive_threshold": nanoseconds(self._lifetime_s),
        }
        found: dict[str, Json] = {}
        pending: set[asyncio.Task[Json]] = set()
        created, hedges, began_s = 0, 0, monotonic()
        failure = StorageFailed(f"a server of stream {self._stream!r} does not answer")
        try:
            while missing := set(servers) - found.keys():
                waited_s = monotonic() - began_s
                exhausted = waited_s >= 2 * ANSWER_S or (created >= MAX_PROBES and not pending)
                if found and patience_s < inf and (exhausted or waited_s >= patience_s):
                    break
                if exhausted:
                    raise failure
                while len(pending) < len(missing) + min(hedges, MAX_HEDGES) and created < MAX_PROBES:
                    pending.add(spawn(self._create(config), f"replica-probe:{self._stream}", expected=AgentBusError))
                    created += 1
                done, pending = await asyncio.wait(pending, timeout=HEDGE_S, return_when=asyncio.FIRST_COMPLETED)
                hedges += not done and monotonic() - began_s >= HEDGE_S * 2**hedges
                for task in done:
                    if isinstance(error := task.exception(), StorageFailed):  # Another server may still answer.
                        failure, created = error, created + MAX_PROBES // 8  # Few failures are tolerated.
                    elif (server := server_of(task.result())) in servers:
                        found[server] = task.result()
        except Unauthorized:
            self._names.clear()  # The server would log each deletion as another violation.
            raise
        finally:
            cancel(*pending)
        return found

    async def _create(self, config: Json) -> Json:
        self.created += 1
        self._names.append(name := secrets.token_hex(8))
        return await self.call("CONSUMER.CREATE", name, {"stream_name": self._stream, "config": config})

    async def read(self, probe: Json, limit: int) -> list[Delivery]:
        """Return the next messages of a probe. The list is empty once the probe has reached the end of its replica."""
        deliveries: list[Delivery] = []
        ended, status = asyncio.Event(), ""

        def receive(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
            nonlocal status
            if reply:
                deliveries.append((subject, body, reply, headers))
            else:
                status = (headers or {}).get("Status", "")
            if not reply or len(deliveries) == limit:
                ended.set()

        if not (limit := min(limit, probe["num_pending"])):
            return []
        inbox = f"{self._wire.inbox}.probe.{secrets.token_hex(8)}"
        subscription = self._wire.subscribe(inbox, receive)
        try:
            subject = self._jetstream.routed(f"$JS.API.CONSUMER.MSG.NEXT.{self._stream}.{probe['name']}")
            request = {"batch": limit, "no_wait": True, "expires": nanoseconds(1.0)}
            until_s = monotonic() + 1.0
            while True:
                self._wire.send(subject, json.dumps(request).encode(), inbox)
                answered = await wait_for_event(ended, ANSWER_S)
                if status != NO_RESPONDERS["Status"] or monotonic() >= until_s:
                    break
                ended, status = asyncio.Event(), ""
                await asyncio.sleep(0.05)  # A new probe's subscription takes a moment to reach the other servers.
        finally:
            subscription.unsubscribe()
        probe["num_pending"] = probe["num_pending"] - len(deliveries) if deliveries else 0
        probe["delivered"]["consumer_seq"] += len(deliveries)
        in_order = not deliveries or delivery_position(deliveries[-1][2])[1] == probe["delivered"]["consumer_seq"]
        if not (answered and in_order and status in ("", "404", "408")):
            why = f"status {status}" if status else "messages did not arrive"
            raise StorageFailed(
                f"the replica of stream {self._stream!r} on {server_of(probe)} could not be read: {why}"
            )
        return deliveries

    def close(self) -> None:
        """Delete the probes that were created so far, if that is possible."""
        names, self._names = self._names, []
        with suppress(AgentBusError):
            for name in names if self._wire.makes_streams else ():
                self._wire.send(self._jetstream.routed(f"$JS.API.CONSUMER.DELETE.{self._stream}.{name}"), b"")


def server_of(info: Json) -> str:
    """Return the server that leads a stream or a consumer, or an empty string."""
    return info.get("cluster", {}).get("leader", "")


def stored_message(subject: str, body: bytes, reply: str, headers: Headers | None) -> StoredMessage:
    """Convert a `Delivery`."""
    sequence, _, time_s = delivery_position(reply)
    message_id = headers.get(MESSAGE_ID, "") if headers else ""
    return StoredMessage(
        subject=subject,
        body=body,
        headers=own_headers(headers),
        sequence=sequence,
        time_s=time_s,
        message_id=message_id,
    )


def delivery_position(reply: str) -> tuple[int, int, float]:
    """Parse the stream sequence, the consumer sequence and the Unix time from an acknowledgement subject.

    `_pull_consumer.acknowledgement` describes the format.
    """
    tokens = reply.split(".")
    at = 5 if len(tokens) < 11 else 7
    return int(tokens[at]), int(tokens[at + 1]), int(tokens[at + 2]) / 1e9

"""The NATS transport, which uses core NATS for live messages and JetStream for durable messages.

This module holds the state that outlives a connection, which the code calls a link. `_reconnect` keeps a connection up,
`_handshake` opens it with nats-py, and `_connection` reads, writes and monitors it. `_protocol_parser` parses and
encodes, and `_subscriptions` tracks subscriptions. Durable messages go through `_jetstream` and its users
`_stream_publisher`, `_batch_publisher`, `_stream_get_and_delete`, `_pull_consumer` and `_ordered_consumer`. `_quorum`,
`_restore_detection` and `_storage_monitor` deal with deposed leaders, restored backups and servers that are cut off.

Invariants:

* Nothing is buffered while the transport is disconnected.
* All subscriptions are restored before `connected` is true.
* The transport reconnects until `close`, after which no task, timer or socket remains.
"""

from __future__ import annotations

import asyncio
import random
import secrets
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from time import monotonic
from typing import Any, cast

from ..._support._storage_defaults import STORAGE_S
from ..._support._subjects import check_name, check_subject
from ...errors import Closed, Conflict, NotConnected, StorageFailed, Unauthorized
from ...observability._counters import Outage
from ...observability._loggers import get_logger
from .._current_reads import CurrentRead
from .._domains import storage_timeout_s
from .._interface import (
    ConsumerSpec,
    Consumption,
    Headers,
    Job,
    LinkState,
    LinkWatcher,
    Position,
    Receiver,
    StoreBatcher,
    Stored,
    StoredMessage,
    StreamSpec,
    StreamState,
    Subscription,
    Write,
)
from ._broker_url import Endpoint, servers
from ._connection import NatsConnection, too_large
from ._domain_access import DomainAccess
from ._handshake import version_of
from ._jetstream import ApiError, JetStream
from ._jetstream_api_requests import ACK, Question
from ._ordered_consumer import OrderedConsumer
from ._ordered_pull_consumer import OrderedPullConsumer, may_pull
from ._permission_errors import PermissionErrorTracker
from ._protocol_parser import ParserSubscription, checked_subject, encode_headers
from ._pull_consumer import PullConsumer
from ._reconnect import ConnectionSupervisor
from ._statistics import FailedWrites, FaultLog, NatsStatistics
from ._storage_monitor import CANNOT_STORE, PROBE_S, StorageMonitor
from ._subscriptions import NatsSubscription, SubscriptionRegistry

_LAST_ACKNOWLEDGED = b" %d\r\n%b\r\n" % (len(ACK), ACK)
_ACKNOWLEDGED = f"{_LAST_ACKNOWLEDGED.decode()}PUB "
"""The separator between two subjects in a series of acknowledgements."""
SLOW_CONNECT_S = 10.0
_HEADS, _HEADS_S = 8192, 60.0
"""The cache of validated subjects is cleared at this size or age. Most subjects of keys are used only briefly."""


class NatsTransport(DomainAccess):
    """The implementation of `agentbus.transport.Transport` for NATS.

    It needs nats-server's message TTLs (2.11) and atomic batches (2.12). With a server before 2.14, which is untested,
    a node logs ``nats_server_too_old``.

    When its server enters lame-duck mode, the transport tries the other addresses in its URL, and then its current
    address, which may belong to a load balancer. It ignores the addresses that the cluster advertises. If no other
    server accepts the transport, it keeps its connection until the server closes it.

    If the cluster has ``no_advertise``, nodes on the other servers are not notified of the stop. Their watches and
    entities can then pause for about 5 s, and a durable event that they finish during the change of leader can be
    delivered again.

    Args:
        url: ``nats://host:port`` or ``tls://host:port``, optionally with percent-encoded ``user:password@`` or
            ``token@`` before the host. Separate the servers of a cluster with commas.
        user, password: They override any credentials in the URL.
        token: An authentication token, instead of a user and password.
        creds_file: The path of a ``.creds`` file with a JWT and its seed. It requires the ``nkeys`` package.
        nkey_seed: An NKEY seed. It requires the ``nkeys`` package.
        tls: The TLS context that verifies the server and holds the client certificate.
        tls_first: Whether the server expects the TLS handshake before it sends INFO (``handshake_first``).
        tls_hostname: The name that the server's certificate must contain, if it differs from the URL's host.
        name: The connection's name in the server's monitoring and in its inbox subjects.
        resolve: An async function that returns the current address and credentials as an `Endpoint` before each
            connection attempt. By default, they come from the other arguments.
        inbox_prefix: The prefix of the reply subjects, before a random token. The NATS user needs permission to
            subscribe to ``{inbox_prefix}.>``. The default is ``_INBOX.{name}``.
        restricted: Whether the broker limits this connection to the permissions of a role. If so, callers get
            `Unauthorized` for rejected operations.
        makes_streams: If False, `ensure_stream` does nothing, and the temporary consumers of `follow` are left to
            expire.
        rng: The source of randomness for jitter.

    Raises:
        ConfigurationError: The URL, the name or the prefix is invalid.
    """

    def __init__(
        self,
        url: str,
        *,
        name: str = "agentbus",
        user: str = "",
        password: str = "",
        token: str = "",
        creds_file: str = "",
        nkey_seed: str = "",
        tls: ssl.SSLContext | None = None,
        tls_first: bool = False,
        tls_hostname: str = "",
        inbox_prefix: str = "",
        resolve: Callable[[], Awaitable[Endpoint]] | None = None,
        restricted: bool = False,
        makes_streams: bool = True,
        rng: random.Random | None = None,
    ) -> None:
        given = Endpoint(
            url=url,
            user=user,
            password=password,
            token=token,
            creds_file=creds_file,
            nkey_seed=nkey_seed,
            tls=tls,
            tls_first=tls_first,
            tls_hostname=tls_hostname,
        )
        self._url = ",".join(server.url for server in servers(given))
        prefix = check_subject(inbox_prefix or f"_INBOX.{check_name(name, 'connection name')}", what="inbox prefix")
        self.inbox = f"{prefix}.{secrets.token_hex(8)}"
        self._rng = rng or random.Random()
        self._name, self._inbox_prefix = name, prefix
        self._log = log = get_logger("agentbus.nats", connection=name)
        self._faults = FaultLog(log)
        self._failed_writes = FailedWrites()
        self._interests = SubscriptionRegistry()
        self._heads: dict[str, bytes] = {}
        self._heads_cleared_s = monotonic()
        self._denials = PermissionErrorTracker(self._interests, self._receiver_failed)
        self.has_role = restricted
        self.makes_streams = makes_streams
        self._sent = 0
        self._dropped = 0
        self._send_waiting: Callable[[], None] = lambda: None
        self._consumptions: dict[PullConsumer | OrderedConsumer, None] = {}
        self._consumers = 0
        self._retired_s = 0.0  # when the last delayed `retire` takes effect
        self._links = ConnectionSupervisor(
            given,
            name=name,
            interests=self._interests,
            resolve=resolve,
            rng=self._rng,
            faults=self._faults,
            log=log,
            up=self._link_up,
            down=self._link_down,
            denials=self._denials,
            restricted=restricted,
        )
        self._links.sent = lambda: self._sent
        self._links.moved = self._link_moved
        self._links.server_left = self._server_left
        self._attach(JetStream(self))
        self._monitor = StorageMonitor(
            self._stream, self._links, self._visit, self._rng, self._failed_writes, self._faults
        )

    # properties

    @property
    def url(self) -> str:
        """See `Transport.url`."""
        return self._url

    @property
    def state(self) -> LinkState:
        """The current connection state."""
        return self._links.state

    @property
    def connected(self) -> bool:
        """See `Transport.connected`."""
        return self._links.link is not None

    @property
    def keeps_pull_requests(self) -> bool:
        """See `JetStreamTransport.keeps_pull_requests`."""
        return self.has_role and bool(self._links.info.get("cluster"))

    @property
    def has_custom_permissions(self) -> bool:
        """Whether the broker may apply permissions that agentbus has not generated."""
        return not self.has_role and bool(self._links.info.get("auth_required"))

    async def may_read(self, stream: str) -> bool:
        """Return whether the broker lets this user read a stream. Raises `StorageFailed`, `NotConnected`."""
        deadline = asyncio.get_running_loop().time() + STORAGE_S
        try:
            with suppress(ApiError):
                await self._stream.api_if_permitted(
                    f"STREAM.MSG.GET.{stream}", {"seq": 1}, f"{stream!r} could not be read", deadline
                )
        except Unauthorized:
            return False
        return True

    @property
    def refusal(self) -> Unauthorized | None:
        """The broker's error if the transport is disconnected because its identity is rejected, or else None."""
        error = None if self.connected else self._links.no_link()
        return error if isinstance(error, Unauthorized) else None

    @property
    def last_rejection(self) -> str:
        """Why a reachable server did not accept the last attempt to connect, or an empty string."""
        return self._links.rejection

    @property
    def certificate_expires_s(self) -> float | None:
        """When the connected server's TLS certificate expires, in seconds since 1970, or None if it is not known."""
        link = self._links.link
        return link.certificate_expires_s if link is not None else None

    @property
    def storage_outages(self) -> int:
        """How often the transport was connected to a cluster, but could not store data for several seconds."""
        return self._faults.counts.get(CANNOT_STORE, 0)

    @property
    def write_outage(self) -> Outage | None:
        """For how long and why writes have been failing although the transport is connected, or None."""
        return self._failed_writes.outage()

    @property
    def congested(self) -> bool:
        """See `Transport.congested`."""
        link = self._links.link
        return link is not None and link.congested

    @property
    def max_payload(self) -> int:
        """See `Transport.max_payload`. Before the first connection, this is the NATS default of 1 MiB."""
        return self._links.max_payload

    @property
    def unconfirmed(self) -> int:
        """The number of sent messages that the broker had not confirmed when a connection was lost.

        At most this many messages were lost.
        """
        return self._links.unconfirmed

    def count_by(self, sent: Callable[[], int]) -> None:
        """Make `unconfirmed` count messages instead of frames. `sent` returns the number of messages sent so far."""
        self._links.count_by(sent)

    def statistics(self) -> NatsStatistics:
        """Return the current counters."""
        links, link = self._links, self._links.link
        return NatsStatistics(
            sent=self._sent,
            received=links.messages + (link.reader.messages if link else 0),
            bytes_sent=links.written + (link.written if link else 0),
            bytes_received=links.octets + (link.reader.octets if link else 0),
            reconnects=max(0, links.links - 1),
            dropped_settlements=self._dropped,
            receiver_errors=self._faults.counts.get("receiver", 0),
            errors=dict(self._faults.counts),
            last_error=self._faults.last,
            rtt_s=link.rtt_s if link else 0.0,
        )

    # the connection

    async def connect(self, *, timeout_s: float = 5.0, watcher: LinkWatcher | None = None) -> None:
        """See `Transport.connect`. Retries until the timeout, unless the error is permanent."""
        await self._links.connect(timeout_s, watcher)

    async def until_connected(self, deadline: float) -> None:
        """Wait for a connection until the loop time `deadline`. Raises `NotConnected` or `Closed`."""
        await self._links.until_connected(deadline)

    async def renew(self, *, timeout_s: float = 5.0) -> None:
        """Switch to a new connection with the current credentials from `resolve`.

        No message is lost or duplicated, except that some brokers require a reply on the connection that received the
        request. The old connection sends such replies for only 10 s.

        Raises:
            NotConnected, Unauthorized: The new connection could not be opened. The current connection stays.
        """
        await self._links.renew(timeout_s)

    async def close(self, *, timeout_s: float = 1.0) -> None:
        """See `Transport.close`. In a cluster with identities, it first waits up to 3 s for open pull requests."""
        try:
            if timeout_s > 0 and self.connected and self.keeps_pull_requests:
                for consumption in list(self._consumptions):
                    consumption.stop()
                await asyncio.sleep(self._retired_s - asyncio.get_running_loop().time())
        finally:
            await self._close(timeout_s)

    async def _close(self, timeout_s: float) -> None:
        if self._links.state is LinkState.CLOSED:
            return
        self._stream.send_held_writes()
        self._links.stop_sending()
        consumptions = list(self._consumptions)
        for consumption in consumptions:
            consumption.stop()
        self._interests.close()
        self._stream.close()
        try:
            await self._monitor.stop()
            for consumption in consumptions:
                await consumption.finish()
        finally:
            await self._links.close(timeout_s)
            self._interests.table.clear()

    async def server_info(self, url: str, *, timeout_s: float = 5.0) -> Mapping[str, Any] | None:
        """Return the INFO message of the server at one of this transport's URLs, or None if it cannot be reached.

        The result has the additional key ``certificate_expires_s``.
        """
        endpoint = await self._links.endpoint(timeout_s)
        for server in servers(endpoint):
            if server.url == url:
                only = replace(endpoint, url=url, user=server.user, password=server.password, token=server.token)
                with suppress(NotConnected, Unauthorized):
                    async with self._visit(only, timeout_s) as there:
                        other = cast("NatsTransport", there.wire)
                        return {**other._links.info, "certificate_expires_s": other.certificate_expires_s}
        return None

    @asynccontextmanager
    async def _visit(self, endpoint: Endpoint, timeout_s: float = PROBE_S) -> AsyncGenerator[JetStream]:
        """Open a temporary second connection, and yield its JetStream client."""

        async def resolve() -> Endpoint:
            return endpoint

        other = NatsTransport(endpoint.url, name=self._name, inbox_prefix=self._inbox_prefix, resolve=resolve)
        try:
            await other.connect(timeout_s=timeout_s)
            yield other._stream
        finally:
            await other.close(timeout_s=0.1)

    def _link_up(self) -> None:
        self._failed_writes.series.clear()
        self._monitor.start()
        for consumption in list(self._consumptions):
            consumption.resume()

    def _server_left(self) -> None:
        self._stream.server_left_s = asyncio.get_running_loop().time()
        for consumption in list(self._consumptions):
            consumption.server_left()

    def _link_moved(self) -> None:
        for consumption in list(self._consumptions):
            if isinstance(consumption, OrderedConsumer):
                consumption.relocate()

    def _link_down(self) -> None:
        self._stream.lose()

    # live messages

    def send(self, subject: str, body: bytes, reply: str = "", headers: Headers | None = None) -> None:
        """See `Transport.send`. This also raises `SubjectError`, and `ConfigurationError` for invalid headers."""
        link = self._links.link
        if link is None:
            raise self._links.no_link()
        if link.congested:
            link.check_room()
        if self.has_role:
            if reply:
                self._denials.asked(subject, reply)
            link = self._links.way(subject, link)
        head = self._heads.get(subject) or self._head(subject)
        size = len(body)
        answer = b"%b " % checked_subject(reply) if reply else b""
        limit = self._links.max_payload
        if headers:
            block = encode_headers(headers)
            size += len(block)
            if size > limit:
                raise too_large(size, limit, subject)
            link.post(b"H%b%b%d %d\r\n%b%b\r\n" % (head, answer, len(block), size, block, body))
        else:
            if size > limit:
                raise too_large(size, limit, subject)
            link.post(b"%b%b%d\r\n%b\r\n" % (head, answer, size, body))
        self._sent += 1

    def ask(self, questions: Sequence[Question]) -> None:
        """Send several JetStream requests, either all of them or none. See `JetStreamTransport.ask`."""
        link = self._links.link
        if link is None:
            raise self._links.no_link()
        if link.congested:
            link.check_room()
        heads, limit, lines = self._heads, self._links.max_payload, list[bytes]()
        for subject, body, reply, block in questions:
            if self.has_role and reply:
                self._denials.asked(subject, reply)
            head = heads.get(subject) or self._head(subject)
            size = len(block) + len(body)
            if size > limit:
                raise too_large(size, limit, subject)
            lines.append(b"H%b%b %d %d\r\n%b%b\r\n" % (head, reply.encode(), len(block), size, block, body))
        link.post(b"".join(lines))
        self._sent += len(lines)

    def _current_link(self) -> NatsConnection | None:
        return self._links.link

    @property
    def upload_window_bytes(self) -> int:
        return self._stream.inbox.uploads.window_bytes

    def expect_denial(self, subject: str, reply: str) -> None:
        """Track the next request to `subject`. See `JetStreamTransport.expect_denial`."""
        if not self.has_role:  # a restricted connection tracks every request
            self._denials.asked(subject, reply)

    def was_denied(self, subject: str) -> bool:
        """Return whether the broker's permissions have recently rejected a message to `subject`."""
        return subject in self._denials.denied

    def hold(self) -> None:
        """See `Transport.hold`."""
        link = self._links.link
        if link is not None:
            link.hold()

    async def writable(self, *, timeout_s: float = 5.0) -> None:
        """See `Transport.writable`."""
        link = self._links.link
        if link is None:
            raise self._links.no_link()
        await link.writable(timeout_s)

    def before_flush(self, send_waiting: Callable[[], None]) -> None:
        """Register a function to call at the start of each `flush`. See `FlushNotifying.before_flush`."""
        self._send_waiting = send_waiting

    async def flush(self, *, timeout_s: float = 5.0) -> None:
        """See `Transport.flush`."""
        self._send_waiting()
        await asyncio.sleep(0)  # job acknowledgements are written at the end of this loop iteration
        link = self._links.link
        if link is None:
            raise self._links.no_link()
        try:
            async with asyncio.timeout(timeout_s):
                other = self._interests.other  # During a move, messages arrive on two connections.
                await link.ping()
                if other is not None:
                    await asyncio.wait((other.ping(),))
        except TimeoutError:
            raise NotConnected(f"{link.where} did not answer within {timeout_s:g} s: is it overloaded?") from None
        if self._links.overfull:
            server_error, self._links.overfull = self._links.overfull, ""
            remedy = "host fewer agents here, or raise max_subscriptions of its account"
            raise Unauthorized(f"{link.where} accepts no more subscriptions ({server_error}): {remedy}")
        if self.has_role:
            self._denials.check()

    def subscribe(self, subject: str, receiver: Receiver, queue: str = "") -> Subscription:
        """See `Transport.subscribe`."""
        if self._links.state is LinkState.CLOSED:
            raise Closed("the transport has been closed")
        return self._interests.add(subject, receiver, queue)

    def retire(self, subscription: Subscription, refuse: Receiver, delay_s: float = 0.0) -> None:
        """Unsubscribe after `delay_s`, and pass all further messages to `refuse` instead of the receiver."""
        assert isinstance(subscription, NatsSubscription)
        if delay_s <= 0:
            self._interests.retire(subscription.number, refuse)
            return
        loop, subscription.receiver = asyncio.get_running_loop(), refuse
        loop.call_later(delay_s, self._interests.retire, subscription.number, refuse)
        self._retired_s = max(self._retired_s, loop.time() + delay_s)

    # durable messages

    async def ensure_stream(self, spec: StreamSpec, *, timeout_s: float = STORAGE_S) -> None:
        """See `Transport.ensure_stream`. This sends nothing unless `makes_streams` is set."""
        await self._stream.ensure_stream(spec, storage_timeout_s(self, timeout_s))

    async def store(
        self,
        subject: str,
        body: bytes,
        *,
        message_id: str,
        headers: Headers | None = None,
        expected: int | None = None,
        among: str = "",
        ttl_s: float | None = None,
        timeout_s: float = STORAGE_S,
    ) -> Stored:
        """See `Transport.store`."""
        timeout_s = storage_timeout_s(self, timeout_s)
        try:
            if not headers and expected is None and ttl_s is None and not among:
                alone = headers is not None
                stored = await self._storing.store_plain(subject, body, message_id, timeout_s, alone=alone)
            else:
                stored = await self._storing.store_marked(
                    subject, body, message_id, headers, expected, among, ttl_s, timeout_s
                )
        except StorageFailed as error:
            self.write_failed(subject, error)
            raise
        if self._failed_writes.series:
            self._failed_writes.succeeded(subject)
        if expected is not None or subject.startswith("$KV."):  # a later compare-and-set may expect this message
            self._restores.remember(stored.stream, subject, stored.sequence, message_id, ttl_s)
        return stored

    def together(self, subject: str) -> StoreBatcher | None:
        """Return the object that batches the messages stored on a subject, or None. See `BatchingTransport.together`.

        Overriding `store` turns batching off.
        """
        return self._stream.bursts_to(subject) if type(self).store is NatsTransport.store else None

    async def store_all(
        self, writes: Sequence[Write], *, message_id: str, timeout_s: float = STORAGE_S
    ) -> tuple[Stored, ...]:
        """See `Transport.store_all`."""
        try:
            stored = await self._storing.store_all(writes, message_id, storage_timeout_s(self, timeout_s))
        except StorageFailed as error:
            self.write_failed(writes[-1].subject, error)
            raise
        self._failed_writes.succeeded(writes[-1].subject)
        return stored

    def allow_groups(self, spec: StreamSpec) -> None:
        self._stream.allow_groups(spec)

    def batches_are_slow(self, prefix: str) -> bool:
        """Return `WriteCosts.batches_are_slow` for the stream whose subjects start with `prefix`."""
        grouper = self._stream.grouper_for(self._stream.routed(prefix))
        return grouper is not None and grouper.costs.batches_are_slow

    def is_grouping(self, prefix: str) -> bool:
        """Return `WriteGrouper.is_grouping` for the stream whose subjects start with `prefix`."""
        grouper = self._stream.grouper_for(self._stream.routed(prefix))
        return grouper is not None and grouper.is_grouping

    def write_failed(self, subject: str, error: StorageFailed) -> None:
        if not isinstance(error, Conflict):
            self._failed_writes.failed(subject, str(error))

    async def last(self, stream: str, subject: str, *, timeout_s: float = STORAGE_S) -> StoredMessage | None:
        """See `Transport.last`."""
        return self._seen(stream, await self._reading.last(stream, subject, storage_timeout_s(self, timeout_s)))

    async def last_confirmed(self, stream: str, subject: str, *, timeout_s: float = STORAGE_S) -> StoredMessage | None:
        """Like `last`, but raise `StorageFailed` unless a majority of the stream's servers confirms the result."""
        timeout_s = storage_timeout_s(self, timeout_s)
        if self._is_only_server:
            found = await self._reading.last(stream, subject, timeout_s)
            if self._is_only_server:  # The node may have connected to another server meanwhile.
                return self._seen(stream, found)
        return self._seen(stream, await self._reading.last_confirmed(stream, subject, timeout_s))

    @property
    def shares_syncs(self) -> bool:
        """See `JetStreamTransport.shares_syncs`. Only a single server from version 2.15 syncs a batch as a whole."""
        return self._is_only_server and version_of(self.server_version) >= (2, 15)

    @property
    def _is_only_server(self) -> bool:
        """Whether the connected server alone stores the streams, so that none of them has a former leader."""
        return not self.clustered and not self.uplink_hint

    async def read_current(self, stream: str, subjects: Sequence[str], after: int | None = None) -> CurrentRead:
        return await self._reading.read_current(stream, subjects, storage_timeout_s(self), after)

    async def lost_by_leader(self, stream: str, filters: Sequence[str], after: int) -> StoredMessage | None:
        return await self._lost.lost_by_leader(stream, filters, after)

    def _seen(self, stream: str, message: StoredMessage | None) -> StoredMessage | None:
        if message is not None:
            self._restores.remember(stream, message.subject, message.sequence, message.message_id)
        return message

    async def after(
        self, stream: str, subject: str, sequence: int, *, timeout_s: float = STORAGE_S
    ) -> StoredMessage | None:
        """See `Transport.after`."""
        return await self._reading.after(stream, subject, sequence, storage_timeout_s(self, timeout_s))

    async def subjects(self, stream: str, pattern: str, *, timeout_s: float = STORAGE_S) -> Mapping[str, int]:
        """See `Transport.subjects`."""
        return await self._reading.subjects(stream, pattern, storage_timeout_s(self, timeout_s))

    async def purge(self, stream: str, subject: str, *, before: int | None = None, timeout_s: float = STORAGE_S) -> int:
        """See `Transport.purge`."""
        return await self._reading.purge(stream, subject, before, storage_timeout_s(self, timeout_s))

    async def stream_state(self, stream: str, *, timeout_s: float = 5.0) -> StreamState:
        """Return the current state of a stream. See `Inspecting.stream_state`."""
        return await self._stream.state(stream, asyncio.get_running_loop().time() + timeout_s)

    async def consumer_position(self, stream: str, consumer: str, *, timeout_s: float = 5.0) -> Position:
        """Return a consumer's position in a stream. See `Inspecting.consumer_position`."""
        return await self._stream.position(stream, consumer, asyncio.get_running_loop().time() + timeout_s)

    async def delete_message(self, stream: str, sequence: int, *, timeout_s: float = 5.0) -> bool:
        """Delete one message, or return False if no message has this sequence number."""
        return await self._reading.delete(stream, sequence, timeout_s)

    def _consumption_ended(self, consumption: PullConsumer | OrderedConsumer) -> None:
        self._consumptions.pop(consumption, None)

    async def follow(
        self,
        stream: str,
        filters: Sequence[str],
        receiver: Callable[[StoredMessage], None],
        *,
        after: int | None = None,
        timeout_s: float = STORAGE_S,
    ) -> Consumption:
        """See `Transport.follow`."""
        return await self._follow_parts(stream, filters, receiver, after=after, timeout_s=timeout_s, headers_only=False)

    async def _follow_parts(
        self,
        stream: str,
        filters: Sequence[str],
        receiver: Callable[[StoredMessage], None],
        *,
        after: int | None,
        timeout_s: float,
        headers_only: bool,
    ) -> Consumption:
        timeout_s = storage_timeout_s(self, timeout_s)
        self._consumers += 1
        pulled = may_pull(stream, filters, custom_permissions=self.has_custom_permissions)
        consumer_class = OrderedPullConsumer if pulled else OrderedConsumer
        following = consumer_class(
            self._stream,
            stream,
            tuple(filters),
            receiver,
            after,
            restores=self._restores,
            finder=self._lost,
            number=self._consumers,
            rng=self._rng,
            ended=self._consumption_ended,
            headers_only=headers_only,
        )
        self._consumptions[following] = None
        try:
            await following.begin(asyncio.get_running_loop().time() + timeout_s)
        except NotConnected as error:
            following.stop()
            raise StorageFailed(f"stream {stream!r} could not be followed in {timeout_s:g} s: {error}") from None
        except BaseException:
            following.stop()
            raise
        return following

    async def consume(
        self, spec: ConsumerSpec, receiver: Callable[[Job], None], *, timeout_s: float = STORAGE_S
    ) -> Consumption:
        """See `Transport.consume`."""
        self._consumers += 1
        consumption = PullConsumer(
            self._stream,
            spec,
            receiver,
            number=self._consumers,
            rng=self._rng,
            ended=self._consumption_ended,
        )
        self._consumptions[consumption] = None
        try:
            await consumption.ensure(asyncio.get_running_loop().time() + storage_timeout_s(self, timeout_s))
        except BaseException:
            consumption.stop()
            raise
        consumption.begin()
        return consumption

    def settle(self, subject: str, word: bytes) -> bool:
        """Settle a `Job` by sending `word`, such as an acknowledgement, to the job's reply subject.

        While disconnected, return False and count it as dropped.
        """
        link = self._interests.link
        if link is None or not link.alive:
            self._dropped += 1
            return False
        link.post(b"PUB %b %d\r\n%b\r\n" % (subject.encode(), len(word), word))
        self._sent += 1
        return True

    def redeliver(self, address: str) -> None:
        """Request the next delivery of a message now, given the acknowledgement subject of its last delivery."""
        if address.startswith("$JS.ACK.") and address.isprintable() and " " not in address:  # It comes from storage.
            self.settle(address, b"-NAK")

    def acknowledge(self, subjects: Sequence[str]) -> bool:
        """Acknowledge several jobs with one write, as `settle` does for one job."""
        link = self._interests.link
        if link is None or not link.alive:
            self._dropped += len(subjects)
            return False
        link.post(b"PUB %b%b" % (_ACKNOWLEDGED.join(subjects).encode(), _LAST_ACKNOWLEDGED))
        self._sent += len(subjects)
        return True

    def note(self, kind: str, text: str, *, error: BaseException | None = None, expected: bool = False) -> None:
        """Log a transport error, and count it under `kind` in `statistics`."""
        self._faults.note(kind, text, error=error, expected=expected)

    def _receiver_failed(self, interest: ParserSubscription, error: Exception) -> None:
        self._links.receiver_failed(interest, error)

    def _head(self, subject: str) -> bytes:
        """Validate a subject, and cache the start of its ``PUB`` line."""
        head = b"PUB %b " % checked_subject(subject)
        now = monotonic()
        if len(self._heads) >= _HEADS or now - self._heads_cleared_s > _HEADS_S:
            self._heads.clear()
            self._heads_cleared_s = now
        self._heads[subject] = head
        return head


def wait_for_slow_servers(transport: NatsTransport) -> None:
    """Give `connect` at least `SLOW_CONNECT_S` while a server is slow or silent.

    The timeout of `connect` still applies if all servers refuse the connection. A command therefore notices quickly
    that no server runs, but still reaches a distant server after it has tried one that is down.
    """
    transport._links.slow_connect_s = SLOW_CONNECT_S  # pyright: ignore[reportPrivateUsage]


def tolerate_stalls(transport: NatsTransport) -> None:
    """Keep a silent connection for 10 s instead of 2 s. Call this before `connect`."""
    transport._links.tolerates_stalls = True  # pyright: ignore[reportPrivateUsage]


def prefer_local_server(transport: NatsTransport, probed: str) -> None:
    """Let a transport start at a server on its own machine, and leave any server at which the stream `probed` fails."""
    transport._links.prefers_local = True  # pyright: ignore[reportPrivateUsage]
    transport._stream.used[probed] = None  # pyright: ignore[reportPrivateUsage]

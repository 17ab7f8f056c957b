"""The part of the NATS transport that works with JetStream domains. Implements `DomainTransport`.

Reference: https://docs.nats.io/running-a-nats-service/configuration/leafnodes/jetstream_leafnodes
"""

from __future__ import annotations

import asyncio
import copy
import json
import re
import secrets
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any, Self

from ..._support._storage_defaults import STORAGE_S
from ..._support._subjects import check_name
from ...errors import Unauthorized
from .._domains import EXPECTED_STREAM, NO_STREAM, SourceState, StreamLayout
from .._extensions import TransportExtensions
from .._interface import Headers
from .._receive_window import ReceiveWindow
from .._stream_specs import DetailedPosition
from ._jetstream import STREAM_MISSING, ApiError, JetStream
from ._lost_messages import LostMessageFinder
from ._protocol_parser import parse_headers
from ._reconnect import ConnectionSupervisor
from ._replica_probes import ReplicaProbes
from ._restore_detection import RestoreDetector
from ._stream_configuration import position_of, state_of, without_rollups
from ._stream_get_and_delete import StreamMessageApi
from ._stream_publisher import StreamPublisher
from ._stream_sizing import JetStreamSizing

_WRONG_STREAM, _NO_MESSAGE = 10060, 10037


class DomainAccess(TransportExtensions):
    """A base class of `NatsTransport`, which sets these attributes."""

    _links: ConnectionSupervisor
    _stream: JetStream
    _storing: StreamPublisher
    _reading: StreamMessageApi
    _restores: RestoreDetector
    _lost: LostMessageFinder
    _log: Any
    _consumers: int
    _views: dict[str, Self] | None = None

    def _attach(self, stream: JetStream) -> None:
        """Use this JetStream client for all stored messages."""
        self._stream = stream
        stream.restricted = self.has_role
        stream.window.lag_s = self._lag_s
        self._restores = RestoreDetector(stream, lambda: self._links.links, self._log)
        self._storing = StreamPublisher(stream, self._restores)
        self._lost = LostMessageFinder(stream, self._log)
        self._reading = StreamMessageApi(stream, self._lost)

    @property
    def receive_window(self) -> ReceiveWindow:
        return self._stream.window

    def _lag_s(self) -> float:
        link = self._links.link
        return link.lag_s if link is not None else 0.0

    def _replica_probes(self, stream: str, lifetime_s: float) -> ReplicaProbes:
        return ReplicaProbes(self._stream, stream, lifetime_s)

    async def lend_room(self, stream: str, lent: float) -> None:
        await self.stream_sizing(stream, 0).lend(lent)

    def stream_sizing(self, stream: str, initial: int) -> JetStreamSizing:
        return JetStreamSizing(self._stream, stream, initial)

    async def _call_if_permitted(self, call: str, request: dict[str, Any], timeout_s: float) -> dict[str, Any]:
        deadline = asyncio.get_running_loop().time() + timeout_s
        return await self._stream.api_if_permitted(call, request, f"{call} was not answered", deadline)

    async def stream_names(self, *, timeout_s: float = STORAGE_S) -> list[str]:
        """Return the names of all streams. See `Listing.stream_names`."""
        return await self._stream.listed("STREAM.NAMES", "streams", asyncio.get_running_loop().time() + timeout_s)

    async def consumer_positions(self, stream: str, *, timeout_s: float = STORAGE_S) -> dict[str, DetailedPosition]:
        """Return the positions of a stream's durable consumers. See `Listing.consumer_positions`."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        found = await self._stream.listed(f"CONSUMER.LIST.{stream}", "consumers", deadline)
        return {each["name"]: position_of(each) for each in found if each["config"].get("durable_name")}

    async def consumer_descriptions(self, stream: str) -> set[str]:
        """Return the descriptions of all consumers of a stream, including the temporary ones."""
        deadline = asyncio.get_running_loop().time() + STORAGE_S
        found = await self._stream.listed(f"CONSUMER.LIST.{stream}", "consumers", deadline)
        return {each["config"].get("description", "") for each in found}

    async def origin_of(self, stream: str, sequence: int) -> str:
        """Return a name for the source from which a stream has copied a message, or an empty string."""
        try:
            found = await self._call_if_permitted(f"STREAM.MSG.GET.{stream}", {"seq": sequence}, STORAGE_S)
        except ApiError as error:
            if error.number != _NO_MESSAGE:
                raise
            return ""
        block = b64decode(found["message"].get("hdrs", ""))
        return parse_headers(block).get("Nats-Stream-Source", "").partition(" ")[0] if block else ""

    @property
    def purges_patterns(self) -> bool:
        """Before 2.15.1, purging one of a consumer's filters makes it skip the messages of its other filters."""
        return [int(each) for each in re.findall(r"\d+", self.server_version)[:3]] >= [2, 15, 1]

    @property
    def domain(self) -> str:
        """The JetStream domain of the server, or an empty string."""
        return str(self._links.info.get("domain", ""))

    @property
    def server_name(self) -> str:
        """The name of the server."""
        return str(self._links.info.get("server_name", ""))

    @property
    def server_version(self) -> str:
        """The version of the server, such as ``2.15.1``."""
        return str(self._links.info.get("version", ""))

    @property
    def clustered(self) -> bool:
        """Whether the server belongs to a cluster. A single server with an uplink does not."""
        return bool(self._links.info.get("cluster"))

    @property
    def uplink_hint(self) -> str:
        """A sentence for storage errors if the streams are on another server, and otherwise an empty string."""
        if self._stream.hint or not self._links.info or self._links.info.get("jetstream"):
            return self._stream.hint
        return (
            "This server has no JetStream. If it is a leaf node, check its uplink, and name the hub's domain in its "
            "default_js_domain or set it up with `agentbus site`. Otherwise, enable jetstream on the server"
        )

    def in_domain(self, domain: str) -> Self:
        """Return a transport on the same connection whose streams and buckets are those of `domain`.

        Use the result only for streams, and do not close it.
        """
        if self._views is None:
            self._views = {self.domain: self}
        if domain not in self._views:
            view = self._views[check_name(domain, "site")] = copy.copy(self)
            stream = JetStream(self._stream.wire, self._stream.inbox)
            stream.routes = {"$JS.API.": f"$JS.{domain}.API.", "$KV.": f"$JS.{domain}.API.$KV."}
            stream.relayed = self._stream.restricted
            stream.hint = (
                f"A node at {self.domain!r} needs the uplink to reach the storage of {domain!r}. Check the uplink with "
                "`agentbus site ls`"
            )
            view._attach(stream)
            view._consumers = len(self._views) << 40  # the numbers of consumers are part of their inbox subjects
        return self._views[domain]

    async def change_stream(self, stream: str, changed: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
        """See `JetStream.change`."""
        await self._stream.change(stream, changed, STORAGE_S)

    def reroute(self, prefix: str, replacement: str) -> None:
        """Replace this prefix of the subjects of writes and JetStream calls, in preference to earlier replacements."""
        self._stream.routes = {prefix: replacement} | self._stream.routes | {prefix: replacement}

    async def stream_layout(self, stream: str, *, timeout_s: float = 5.0) -> StreamLayout | None:
        """Return a stream's subjects, sources and state, or None if it does not exist."""
        what, deadline = f"the state of stream {stream!r} is not known", asyncio.get_running_loop().time() + timeout_s
        try:
            found = await self._stream.api(f"STREAM.INFO.{stream}", {}, what, deadline)
        except ApiError as error:
            if error.number == STREAM_MISSING:
                return None
            raise
        config = found["config"]
        sources = {_domain_of(source): SourceState(0, inf) for source in config.get("sources", ())}
        for source in found.get("sources", ()):
            silent_ns = -1 if source.get("error") else source.get("active", -1)
            silent_s = inf if silent_ns < 0 else silent_ns / 1e9
            sources[_domain_of(source)] = SourceState(source.get("lag", 0), silent_s, source.get("seq", 0))
        return StreamLayout(
            subjects=tuple(config.get("subjects", ())),
            metadata=config.get("metadata", {}),
            sources=sources,
            state=state_of(found),
            first_sequence=config.get("first_seq", 1),
        )

    async def stream_metadata(self, stream: str, timeout_s: float) -> dict[str, str]:
        """Return a stream's metadata, which is empty if the stream is missing or this user may not read it."""
        what, deadline = f"stream {stream!r} could not be opened", asyncio.get_running_loop().time() + timeout_s
        try:
            found = await self._stream.tried(f"$JS.API.STREAM.INFO.{stream}", b"", None, what, deadline, optional=True)
        except Unauthorized:
            return {}
        except ApiError as error:
            if error.number == STREAM_MISSING:
                return {}
            raise
        return found["config"].get("metadata", {})

    async def forbid_rollups(self, stream: str, *, timeout_s: float = 2.0) -> None:
        """Make a stream refuse the header ``Nats-Rollup``, if it exists. Raises `StorageFailed`, `Unauthorized`."""
        await self._stream.change(stream, without_rollups, timeout_s)

    async def probe(self, subject: str, answered: Callable[[str], None], *, wait_s: float) -> None:
        """Call `answered` with the name of each stream that captures a subject, for `wait_s`. Nothing is stored."""

        def receive(_subject: str, body: bytes, _reply: str, _headers: Headers | None) -> None:
            with suppress(ValueError, LookupError, TypeError):  # a subscriber that is not a stream may answer too
                reply = json.loads(body)
                if reply["error"]["err_code"] == _WRONG_STREAM:
                    answered(str(reply["stream"]))

        wire = self._stream.wire
        inbox = f"{wire.inbox}.p.{secrets.token_hex(4)}"
        subscription = wire.subscribe(inbox, receive)
        try:
            wire.send(subject, b"", inbox, {EXPECTED_STREAM: NO_STREAM})
            await asyncio.sleep(wait_s)
        finally:
            subscription.unsubscribe()


def _domain_of(source: dict[str, Any]) -> str:
    return str(source.get("external", {}).get("api", "")).removeprefix("$JS.").removesuffix(".API")


def jetstream_of(transport: DomainAccess) -> JetStream:
    """Return the JetStream client of a transport, for the calls that `Transport` does not offer."""
    return transport._stream  # pyright: ignore[reportPrivateUsage]

"""The optional interface of transports whose broker may be one of several JetStream domains."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, runtime_checkable

from .._support._storage_defaults import STORAGE_S, UPLINK_S
from ._extensions import extensions_of
from ._interface import Transport
from ._stream_specs import StreamState

EXPECTED_STREAM = "Nats-Expected-Stream"
NO_STREAM = "agentbus.probe"
"""The stream that a probe expects. No stream can have this name, so a probe is never stored."""
INTERRUPTED_AFTER_S = 3.0
"""Seconds of silence after which a source counts as interrupted. An idle source sends a heartbeat every second."""


class SourceState(NamedTuple):
    """The number of messages that a stream has yet to copy from a source, and the seconds since their last contact.

    `silent_s` is infinite if there was no contact. `lag` is the value from the last contact. `copied` is the
    source's sequence number of the last copied message, which nats-server reports since version 2.15.1.
    """

    lag: int
    silent_s: float
    copied: int = 0

    @property
    def active(self) -> bool:
        """Whether the stream is in contact with the source."""
        return self.silent_s < INTERRUPTED_AFTER_S


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamLayout:
    """What a stream captures and copies.

    Attributes:
        sources: The state of each source by its domain, which is empty for the stream's own domain.
        first_sequence: The sequence number at which the stream started.
    """

    subjects: tuple[str, ...]
    metadata: Mapping[str, str]
    sources: Mapping[str, SourceState]
    state: StreamState
    first_sequence: int


@runtime_checkable
class DomainTransport(Protocol):
    """A transport that knows its server's JetStream domain, and can reach the streams of other domains."""

    @property
    def domain(self) -> str:
        """The JetStream domain of the server, or an empty string."""
        ...

    @property
    def server_name(self) -> str:
        """The name of the server."""
        ...

    @property
    def uplink_hint(self) -> str:
        """A sentence for storage errors if the streams are on another server, and otherwise an empty string."""
        ...

    def in_domain(self, domain: str) -> Transport:
        """Return a transport on the same connection whose streams and buckets are those of `domain`.

        Use the result only for streams, and do not close it.
        """
        ...

    def reroute(self, prefix: str, replacement: str) -> None:
        """Make `Transport.store` replace this prefix of a subject."""
        ...

    async def stream_layout(self, stream: str, *, timeout_s: float = 5.0) -> StreamLayout | None:
        """Return a stream's layout, or None if it does not exist. Raises `StorageFailed`, `Unauthorized`."""
        ...

    async def change_stream(self, stream: str, changed: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
        """Replace a stream's configuration with the result of `changed`."""
        ...

    async def origin_of(self, stream: str, sequence: int) -> str:
        """Return a name for the source from which a stream has copied a message, or an empty string."""
        ...

    async def probe(self, subject: str, answered: Callable[[str], None], *, wait_s: float) -> None:
        """Call `answered` with the name of each stream that captures a subject, for `wait_s`. Nothing is stored."""
        ...


def uplink_hint(transport: Transport) -> str:
    """Return `DomainTransport.uplink_hint` for any transport."""
    return extensions_of(transport).uplink_hint


def storage_timeout_s(transport: Transport, timeout_s: float = STORAGE_S) -> float:
    """Return `timeout_s`, but shorten the default if the streams are behind an uplink or JetStream is disabled."""
    return UPLINK_S if timeout_s is STORAGE_S and uplink_hint(transport) else timeout_s

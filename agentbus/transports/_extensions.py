"""The members that agentbus uses beyond `Transport`, and their meaning for a transport that lacks them.

`Transport` cannot declare these members, because a custom transport would then have to implement them. `NatsTransport`
overrides all of them. For any other transport, `extensions_of` supplies the defaults.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from ..errors import StorageFailed, Unauthorized

if TYPE_CHECKING:
    from ..observability._counters import Outage
    from ._current_reads import CurrentRead
    from ._receive_window import ReceiveWindow
    from ._stream_size import StreamSizing
    from ._stream_specs import StoredMessage, StreamSpec


class TransportExtensions:
    """The defaults describe a single broker without permissions, sites or backups.

    Attributes:
        makes_streams: Whether the connection may create, change and purge streams.
        has_role: Whether the connection is limited to a role, as in a realm with identities.
        migration_time_s: See the function `migration_time_s`.
        restored_end: The last sequence number of the realm's log after its latest restore from a backup, or 0.
    """

    makes_streams: bool = True
    has_role: bool = False
    migration_time_s: float = 0.0
    restored_end: int = 0

    # -- the server ------------------------------------------------------------------------------------------------

    @property
    def server_name(self) -> str:
        return ""

    @property
    def server_version(self) -> str:
        """The version of nats-server, or an empty string for any other broker."""
        return ""

    @property
    def clustered(self) -> bool:
        return False

    @property
    def domain(self) -> str:
        """See `DomainTransport.domain`."""
        return ""

    @property
    def uplink_hint(self) -> str:
        """See `DomainTransport.uplink_hint`."""
        return ""

    # -- permissions -----------------------------------------------------------------------------------------------

    @property
    def refusal(self) -> Unauthorized | None:
        """The reason why the transport is disconnected, if reconnecting cannot help."""
        return None

    @property
    def last_rejection(self) -> str:
        """Why a reachable server did not accept the last attempt to connect, or an empty string."""
        return ""

    @property
    def has_custom_permissions(self) -> bool:
        """Whether the broker may apply permissions that agentbus has not generated."""
        return False

    def was_denied(self, subject: str) -> bool:
        """Return whether the broker's permissions have recently rejected a message to `subject`."""
        return False

    async def may_read(self, stream: str) -> bool:
        """Return whether the broker lets this user read a stream. Raises `StorageFailed` or `NotConnected`."""
        return True

    # -- flow control ----------------------------------------------------------------------------------------------

    @property
    def receive_window(self) -> ReceiveWindow | None:
        """The window that the connection's readers of bulk data share."""
        return None

    @property
    def upload_window_bytes(self) -> int | None:
        """The bytes of stored messages that may be in transit to the broker, if the transport measures its line."""
        return None

    def allow_groups(self, spec: StreamSpec) -> None:
        """Let concurrent writes share their syncs in a stream for which this node may not call `ensure_stream`."""

    def batches_are_slow(self, prefix: str) -> bool:
        """Return whether two writes in a row are faster than one atomic batch, in the stream of a subject prefix."""
        return False

    def is_grouping(self, prefix: str) -> bool:
        """Return whether the next write to the stream of a subject prefix will probably join a group."""
        return False

    # -- failing writes --------------------------------------------------------------------------------------------

    @property
    def storage_outages(self) -> int:
        """How often the transport was connected, but could not store data for several seconds."""
        return 0

    @property
    def write_outage(self) -> Outage | None:
        """For how long and why writes have been failing although the transport is connected."""
        return None

    def write_failed(self, subject: str, error: StorageFailed) -> None:
        """Count a failed write towards `write_outage`."""

    # -- streams ---------------------------------------------------------------------------------------------------

    @property
    def purges_patterns(self) -> bool:
        """Whether consumers keep their other messages if a purge matches one of their filters."""
        return True

    async def stream_metadata(self, stream: str, timeout_s: float) -> dict[str, str]:
        """Return a stream's metadata, in which a restore records its offsets. Raises `StorageFailed`."""
        return {}

    async def consumer_descriptions(self, stream: str) -> set[str]:
        """Return the descriptions of a stream's consumers, with which a backup announces itself."""
        return set()

    async def read_current(self, stream: str, subjects: Sequence[str], after: int | None = None) -> CurrentRead | None:
        """Implement the functions `read_current` and `read_next`, or return None to have each subject read alone."""
        return None

    async def lost_by_leader(self, stream: str, filters: Sequence[str], after: int) -> StoredMessage | None:
        """See the function `lost_by_leader`."""
        return None

    def stream_sizing(self, stream: str, initial: int) -> StreamSizing | None:
        """Return the sizing of a stream whose default limit starts at `initial`, if the transport can enlarge it."""
        return None

    async def lend_room(self, stream: str, lent: float) -> None:
        """Raise a stream's limits, even if a user has chosen them, until its `StreamState.lent` is at least `lent`.

        Raises `AgentBusError`, for example if the servers lack the storage.
        """
        raise StorageFailed("this transport cannot enlarge streams")


_DEFAULTS = TransportExtensions()


class _WithDefaults:
    """Prefers the transport's own members, so that a wrapper around `NatsTransport` keeps those that it forwards."""

    __slots__ = ("_transport",)

    def __init__(self, transport: object) -> None:
        self._transport = transport

    def __getattr__(self, name: str) -> object:
        return getattr(self._transport, name, getattr(_DEFAULTS, name))


def extensions_of(transport: object) -> TransportExtensions:
    """Return the extensions of any transport."""
    if isinstance(transport, TransportExtensions):
        return transport
    return cast("TransportExtensions", _WithDefaults(transport))

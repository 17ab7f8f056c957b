"""The protocol that a node requires of its identity. `agentbus.security.Identity` implements it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from os import PathLike, fspath
from typing import Protocol, cast

from .._support._subjects import node_of
from .._text._secret_masking import register_if_secret
from ..agents._request_and_gather import Speaker
from ..errors import ConfigurationError
from ..peers import Electorate
from ..transports._interface import FrameGuard, Transport

IDENTITY_EXPIRED = "the node's identity has expired, and no enroller has renewed it"
"""The reason that ``/readyz`` gives."""


class NodeIdentity(Protocol):
    """The identity of a node, which also provides the node's connection."""

    @property
    def node(self) -> str:
        """The node's name, which the enrolment determines."""
        ...

    @property
    def realm(self) -> str:
        """The realm in which the identity is enrolled."""
        ...

    @property
    def hears_all(self) -> bool:
        """Whether the identity may subscribe to requests that are sent to all agents."""
        ...

    @property
    def guard(self) -> FrameGuard:
        """Signs the node's frames, and accepts only signed ones."""
        ...

    @property
    def electorate(self) -> Electorate:
        """The voters of the realm, kept up to date while the node runs."""
        ...

    def connection(self, url: str | None) -> Transport:
        """Returns a transport that connects as this identity, to `url` or else to the realm's servers."""
        ...

    def begin(self, speaker: Speaker) -> None:
        """Called when the node has started. Starts renewing the identity, with requests sent through `speaker`."""
        ...

    async def end(self) -> None:
        """Called when the node stops."""
        ...


class IdentitySource(Protocol):
    """Provides a node's identity when the node starts.

    Attributes:
        realm: the realm's name.
        node: the node's name. `acquire` changes it if the name is taken.
        restart_name: the name that a restarted program must request to get the same identity.
        url: the server to connect to, or None for the realm's servers.
    """

    realm: str
    node: str
    restart_name: str
    url: str | None

    def connection(self) -> Transport:
        """Returns a transport to the realm's servers, which the node holds until it has its identity."""
        ...

    async def acquire(self, agents: Sequence[str], in_use: Collection[tuple[str, str]]) -> NodeIdentity:
        """Returns an identity for these agents. An empty name stands for the node's name.

        `in_use` has the realm and the node name of the identities that other nodes of this process are using.
        """
        ...

    async def allow(self, agents: Sequence[str]) -> None:
        """Extends the identity to further agents, if this source can."""
        ...

    def withdraw(self, agent: str) -> None:
        """Leaves a removed agent out of the next extension, because an identity has a limited number of names."""
        ...

    def release(self) -> None:
        """Lets another node use the identity."""
        ...


async def follow_keys(identity: NodeIdentity | None, transport: Transport) -> None:
    """Lets an identity that supports it follow the realm's keys on a connected transport, until its `end`."""
    if (follow := getattr(identity, "_follow_keys", None)) is not None:
        await follow(transport)


async def unfollow_keys(identity: NodeIdentity | None, transport: Transport) -> None:
    """Ends `follow_keys` for one transport. The identity may still serve a node."""
    if (unfollow := getattr(identity, "_unfollow_keys", None)) is not None:
        await unfollow(transport)


def resolve_realm_and_name(
    identity: NodeIdentity | None, realm: str | None, name: str | None
) -> tuple[str, str | None]:
    """Returns a node's realm and name, taken from its identity if it has one. Raises `ConfigurationError` if the
    arguments contradict the identity. `name` may also name a worker process of the identity's node.
    """
    if identity is None:
        return realm or "default", name
    if isinstance(identity, str | PathLike):
        file = fspath(cast("str | PathLike[str]", identity))
        register_if_secret(file)
        raise ConfigurationError(
            f"identity={file!r} is the name of a file: write identity=Identity.load({file!r}), where Identity is "
            "agentbus.security.Identity"
        )
    if realm not in (None, identity.realm) or (name is not None and node_of(name) != identity.node):
        who = f"node {identity.node!r} of realm {identity.realm!r}"
        raise ConfigurationError(f"this identity belongs to {who}. Omit realm= and name=.")
    return identity.realm, name or identity.node

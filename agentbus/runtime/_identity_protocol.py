"""The interface of a node's identity: a Protocol, which `agentbus.security.Identity` fulfils."""

from __future__ import annotations

from os import PathLike, fspath
from typing import Protocol, cast

from ..agents._requests import Speaker
from ..errors import ConfigurationError
from ..peers import Electorate
from ..transports._interface import FrameGuard, Transport


class NodeIdentity(Protocol):
    """The identity of a node, and its connection."""

    @property
    def node(self) -> str:
        """The node's name, which is not its own to choose."""
        ...

    @property
    def realm(self) -> str:
        """The realm it is enrolled in."""
        ...

    @property
    def hears_all(self) -> bool:
        """Whether it may hear what all agents are asked."""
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
        """A transport that connects as this identity, by the realm's URLs unless one is given."""
        ...

    def begin(self, speaker: Speaker) -> None:
        """The node is up: begins to keep the identity valid. `speaker`: by which to ask for it."""
        ...

    async def end(self) -> None:
        """The node stops."""
        ...


def whose(identity: NodeIdentity | None, realm: str | None, name: str | None) -> tuple[str, str | None]:
    """A node's realm and name: its identity's, if it has one. Raises `ConfigurationError` when it is given others."""
    if identity is None:
        return realm or "default", name
    if isinstance(identity, str | PathLike):
        file = fspath(cast("str | PathLike[str]", identity))
        raise ConfigurationError(
            f"identity={file!r} is the name of a file: write identity=Identity.load({file!r}), where Identity is "
            "agentbus.security.Identity"
        )
    if realm not in (None, identity.realm) or name not in (None, identity.node):
        who = f"node {identity.node!r} of realm {identity.realm!r}"
        raise ConfigurationError(f"this identity is that of {who}: leave realm= and name= away")
    return identity.realm, identity.node

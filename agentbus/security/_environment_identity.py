"""Give a `Node` its identity from ``AGENTBUS_IDENTITY`` or ``AGENTBUS_JOIN``.

The variables are read when the node is created, so that a mistake fails at once. The identity is acquired when the node
starts, because enrolling needs the network, and because a key is in use only while its node runs.

Two nodes with one key would have one name, and would receive each other's replies. With a token, each node therefore
locks its own identity file. The file in ``AGENTBUS_IDENTITY`` serves only one node of a process at a time.
"""

from __future__ import annotations

import asyncio
import os
import re
import socket
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from hashlib import sha256
from pathlib import Path

from .._support._subjects import check_name, node_of
from ..errors import ConfigurationError
from ..observability._loggers import get_logger
from ..runtime._environment_credentials import IDENTITY, JOIN, join_setting
from ..transports._interface import Transport
from ._credentials import Credentials, RealmFile, read_secret
from ._node_credential_rotation import Identity
from ._removed_token import RemovedToken, find_removed_token, record_token_use
from ._state_folder import existing_identity_folders
from ._token_enrolment import NAME_LENGTH, claimed_file, covers, enroll_by_token
from .realm._join_token import PREFIX, JoinToken

HOST_LENGTH = 36
"""The number of characters that the host may take in a node's default name."""


def read_join_token(setting: str) -> JoinToken:
    """Parse the value of ``AGENTBUS_JOIN``. Raises `ConfigurationError`."""
    if not setting.startswith(PREFIX):
        if not os.path.exists(setting):  # The value is not shown, because it may be a part of a token.
            raise ConfigurationError(
                f"{JOIN} is neither a join token, which starts with {PREFIX!r}, nor the path of a file with a token. "
                "Print a token with: agentbus realm join-token DIR --agent NAME"
            )
        setting = read_secret(setting, "write a join token into it").strip()
    return JoinToken.decode(setting)


def resolve_join_token(setting: str) -> JoinToken | RemovedToken:
    """Like `read_join_token`, but accept a token file that was deleted or emptied after its use."""
    path = "" if setting.startswith(PREFIX) else setting
    if path and _is_blank(path) and (removed := find_removed_token(path)) is not None:
        return removed
    token = read_join_token(setting)
    record_token_use(token.joiner.realm, path)
    return token


def _is_blank(path: str) -> bool:
    """Return whether a file is missing, or holds only white space. A pipe is not read, because that would empty it."""
    with suppress(OSError):  # `read_join_token` reports an unreadable file.
        return not os.path.exists(path) or (os.path.isfile(path) and not Path(path).read_bytes().strip())
    return False


def other_server(realm: RealmFile) -> str | None:
    """Return a ``tls://`` URL in ``AGENTBUS_URL`` that the realm does not list, such as the address of a site.

    For a listed server, the node uses the whole list, so that it can start while that server is down.
    """
    url = os.environ.get("AGENTBUS_URL", "")
    return url if url.startswith("tls://") and not {*url.split(",")} <= {*realm.urls} else None


def default_node_name(agent: str, realm: RealmFile) -> str:
    """Combine the host's name and the first agent, so that each program on a machine keeps its own identity.

    The long names of pods differ only at the end, so a hash replaces their middle. A node that has enrolled under the
    start of such a name keeps its name.
    """
    host = socket.gethostname().partition(".")[0]
    name = _node_name(host[:HOST_LENGTH], agent)
    if len(host) <= HOST_LENGTH or any((folder / f"{name}.id").exists() for folder in existing_identity_folders(realm)):
        return name
    end = f"-{sha256(os.fsencode(host)).hexdigest()[:8]}-{host[-5:]}"
    return _node_name(host[: HOST_LENGTH - len(end)] + end, agent)


def _node_name(host: str, agent: str) -> str:
    words = f"{host}-{agent}"
    return (re.sub(r"[^a-z0-9_]+", "-", words.lower()).strip("-") or "node")[:NAME_LENGTH]


class FileIdentitySource:
    """The identity in ``AGENTBUS_IDENTITY``. It implements `IdentitySource`."""

    def __init__(self, identity: Identity, name: str | None) -> None:
        if name is not None and node_of(name) != identity.node:
            raise ConfigurationError(f"the identity in {IDENTITY} is for the node {identity.node!r}. Omit name=.")
        self._identity = identity
        self.realm, self.node = identity.realm, name or identity.node
        self.restart_name = self.node
        self.url = other_server(identity.credentials.realm)

    def connection(self) -> Transport:
        return self._identity.connection(self.url)

    async def acquire(self, agents: Sequence[str], in_use: Collection[tuple[str, str]]) -> Identity:
        if (self.realm, self._identity.node) in in_use:
            raise ConfigurationError(
                f"another node of this process already uses the identity in {IDENTITY}. Use that node, pass another "
                f"identity=, or set {JOIN} instead, which gives each node its own key."
            )
        return self._identity

    async def allow(self, agents: Sequence[str]) -> None:
        """Do nothing, because only the operator can extend this identity."""

    def withdraw(self, agent: str) -> None:
        """Do nothing, because this identity is never extended."""

    def release(self) -> None:
        """Do nothing, because the file is not locked."""


class TokenIdentitySource:
    """Enrolls a node with the token in ``AGENTBUS_JOIN``. It implements `IdentitySource`."""

    _path: Path
    _identity: Identity

    def __init__(self, token: JoinToken | RemovedToken, name: str) -> None:
        self._token = token
        self._claim = ExitStack()
        self._removed = set[str]()
        self._enrolling = asyncio.Lock()
        self.realm, self.node = token.joiner.realm.realm, check_name(name, "node")
        self.restart_name = name
        self.url = other_server(token.joiner.realm)

    def connection(self) -> Transport:
        return Identity(self._token.joiner).connection(self.url)

    async def acquire(self, agents: Sequence[str], in_use: Collection[tuple[str, str]]) -> Identity:
        self._path = self._claim.enter_context(claimed_file(self._token, self.node))
        self.restart_name = self._path.stem
        await enroll_by_token(self._token, self._path, sorted(set(agents)), self.url)
        self._identity = Identity.load(self._path)
        self.node = self._identity.node
        return self._identity

    async def allow(self, agents: Sequence[str]) -> None:
        async with self._enrolling:
            self._removed -= {name or self.node for name in agents}
            if not covers(held := self._identity.credentials, agents):
                self._removed &= {*held.enrolled.names}
                kept = [name for name in held.enrolled.names if name not in self._removed]
                await enroll_by_token(self._token, self._path, [*kept, *agents], self.url)
                await self._identity.take(Credentials.load(self._path))

    def withdraw(self, agent: str) -> None:
        self._removed.add(agent)

    def release(self) -> None:
        self._claim.close()


def identity_source(
    realm: str | None, name: str | None, first_agent: str
) -> FileIdentitySource | TokenIdentitySource | None:
    """Return the source that the environment names, or None. As in ``agentbus run``, a file precedes a token.

    Raises:
        ConfigurationError: A variable is invalid, or contradicts `realm` or `name`.
    """
    if (identity := _agent_identity()) is not None:
        variable, source = IDENTITY, FileIdentitySource(identity, name)
    elif setting := join_setting():
        token = resolve_join_token(setting)
        variable, source = JOIN, TokenIdentitySource(token, name or default_node_name(first_agent, token.joiner.realm))
    else:
        return None
    if realm not in (None, source.realm):
        raise ConfigurationError(f"{variable} is for the realm {source.realm!r}, and not {realm!r}. Omit realm=.")
    return source


def _agent_identity() -> Identity | None:
    """Load the identity file. An operator's shell may name a more powerful identity, which a program must not get."""
    if not (file := os.environ.get(IDENTITY)):
        return None
    try:
        identity = Identity.load(file)
    except ConfigurationError as error:
        raise ConfigurationError(f"{IDENTITY} must be the path of an identity file: {error}") from None
    if (role := identity.credentials.enrolled.role) != "agent":
        get_logger("agentbus").warning(f"{IDENTITY} is ignored, because its role is not 'agent'", role=role)
        return None
    return identity

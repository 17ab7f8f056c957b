"""Connect a command that takes a realm's folder (``DIR``) or ``--identity``, each with an optional ``--url``."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from time import time
from typing import TYPE_CHECKING

from agentbus._inspection._queries import CommandConnection
from agentbus._text._terminal_escaping import shell_command
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._command_connection import connecting
from agentbus.transports.nats._broker_url import Endpoint, servers

from ._broker_connection import CONNECT_S, linked, note_default_broker, own_name
from ._common_options import again
from ._error_output import UsageError

if TYPE_CHECKING:
    from agentbus.security import Identity
    from agentbus.security.realm._operator_folder import RealmFolder

    RealmOpener = Callable[[Path, str | None], RealmFolder]


def find_realm(folder: Path) -> Path | None:
    """Return the realm's folder, given that folder or the data folder of `agentbus server --secure`."""
    return next((each for each in (folder, folder / "realm") if (each / "realm.json").exists()), None)


def open_realm(folder: Path, url: str | None) -> RealmFolder:
    """Open a realm's folder, whose connections all go to `url` if it is given. Raises `ConfigurationError`."""
    from agentbus.security.realm._operator_folder import RealmFolder

    return RealmFolder(folder, url=realm_url(url))


def realm_url(url: str | None) -> str | None:
    """Check ``--url`` before a command changes the realm's folder, and return it in the form for `RealmFolder`."""
    return ",".join(f"tls://{server.where}" for server in servers(Endpoint(url=url))) if url else None


def realm_folder(arguments: Namespace, opener: RealmOpener = open_realm) -> RealmFolder:
    """Open the folder in ``DIR``. Raises `UsageError` or `ConfigurationError`."""
    if {"--identity", "--realm"} & {*arguments.link}:
        raise UsageError("DIR already specifies the realm and its keys. Leave out --realm and --identity.")
    return opener(find_realm(arguments.folder) or arguments.folder, arguments.url)


def folder_command(realm: RealmFolder, *words: str) -> str:
    """Return a shell command that ends with the realm's folder, and that reaches the servers at the same address."""
    return shell_command("agentbus", *words, realm.folder, *(("--url", realm.url) if realm.url else ()))


@asynccontextmanager
async def operator_link(
    arguments: Namespace, wait_s: float = 0.0, opener: RealmOpener = open_realm
) -> AsyncGenerator[tuple[CommandConnection, str, Sequence[str]]]:
    """Yield a connection, the realm's name, and the URLs of its servers if the realm has identities.

    `wait_s` is the time for which the command may need the connection, beyond a few minutes. `opener` opens ``DIR``.
    """
    if arguments.folder is None:
        note_default_broker(arguments.url, arguments.identity, "the realm's folder, --identity or --url")
        # Without a realm's name, `doctor` and `cluster` also serve to check the embedded server itself.
        is_named = "--realm" in arguments.link
        async with linked(arguments.url, arguments.realm, arguments.identity, stored_data=is_named) as link:
            yield link, arguments.realm, arguments.identity.credentials.realm.urls if arguments.identity else ()
        return
    configure_logs("error")
    realm = realm_folder(arguments, opener)
    operator, name = temporary_operator(realm, wait_s), realm.public.realm
    transport = operator.connection(realm.url)
    async with connecting(transport, realm.url, anonymous=False):
        await transport.connect(timeout_s=max(arguments.timeout, CONNECT_S))
    try:
        yield CommandConnection(transport, f"{operator.node}.{own_name()}", name), name, realm.public.urls
    finally:
        await transport.close()


def temporary_operator(realm: RealmFolder, wait_s: float) -> Identity:
    """Issue an identity that is not entered in the register, and that expires soon after the command has ended."""
    from agentbus.security import Credentials, Identity, KeyPair
    from agentbus.security.realm._account_jwts import SYSTEM_S
    from agentbus.security.realm._identity_issuer import Wanted, issue
    from agentbus.security.realm._machine_files import retired_pins
    from agentbus.security.realm._server_push_and_drift import OPERATOR_NODE

    class FolderOperator(Identity):
        _servers_only = True
        _retired_pins = retired_pins(realm.folder, realm.state)

    pair = KeyPair.create()
    wanted = Wanted(key=pair.key, node=OPERATOR_NODE, role="operator")
    issued = issue(wanted, realm.signing("operator"), realm.public, int(time()), SYSTEM_S + int(wait_s))
    return FolderOperator(Credentials(pair=pair, jwt=issued.jwt, enrolment=issued.enrolment, realm=realm.public))


def cluster_command(arguments: Namespace, replicas: int) -> str:
    """Return the command that raises the replicas of the same realm's streams."""
    folder = [str(arguments.folder)] if arguments.folder else []
    return again(arguments, "cluster", *folder, "--replicas", str(replicas))

"""Run a nats-server with JetStream in the foreground, until SIGTERM or Ctrl-C.

With FILE, the command runs the nats-server and the enroller for one machine of a secure realm. The command restarts
either one after a failure, and applies changes to FILE while it runs.

A cluster member stops in lame-duck mode. The server exits when its clients and leader roles have moved to the other
servers, or after 15 s at the latest. A second signal stops the server at once.

If no other server is running, the first signal stops the server at once. The command can detect remaining clients only
on Linux, so on other systems it waits for about 11 s. A node that moves to another server holds its outgoing messages
for 0.3 s. For about a second, it can receive requests and the events of queue groups out of order. Other events and
streaming replies keep their order.

The command verifies the checksums in DIR/jetstream before each start. With FILE, it repeats this check every minute, or
every 200 s per GB in a larger store. It also reacts to storage errors in nats-server's log, and compares its replicas
with the other servers after a start and every five minutes. docs/guides/disk-failures.md describes the repair. If a
file merely ends in an incomplete write, as after a power failure, the server starts even if no repair is possible.

A damaged server stops even if the cluster then has no majority. A large store delays the start, because all messages
are read. The checks do not cover consumer files, Raft snapshots or a custom store_dir, and detect a missing file only
if its stream has other replicas.

Without FILE, local programs connect to embedded://, or to embedded://DIR with the absolute path of another data folder.

Other clients need the user name and password from credentials.json in that folder.

The command overrides ports_file_dir in the server's configuration, because it reads the server's ports from that file.

On a non-loopback address, the server drops a silent client after 15 to 20 s, so that a lost machine stops receiving
requests. On loopback it waits for minutes, so that you can pause a node in a debugger.

With --secure, the server reads its settings from DIR/realm/servers/1/server.conf. --host, --port and --max-payload
apply only to a new realm, and --sync-interval and --monitor-port are ignored with a warning.

With --secure, the WebSocket is at wss://HOST:PORT. A page connects with the credentials of an identity, and the browser
must trust the certificate authority in that identity's realm.ca. If only you use the page, it can ask for the identity
with a file picker, but should not save it. To add a WebSocket to your own nats-server, copy the websocket line that
--config-only prints without --secure.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from agentbus._concurrency._interrupts import run_async
from agentbus._concurrency._platform import require_unix
from agentbus._concurrency._tasks import background, race
from agentbus._text._terminal_escaping import shell_word
from agentbus.errors import ServerFailed
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._node import Node
from agentbus.runtime._run_entry_point import until_stopped
from agentbus.runtime._store_reporter import StoreReporter
from agentbus.transports.embedded._config import ServerOptions, render, server_folder
from agentbus.transports.embedded._file_lock import ServerLock
from agentbus.transports.embedded._foreground_server import ForegroundServer, reserve_folder, serve
from agentbus.transports.embedded._full_disk import until_space_returns, wait_if_full
from agentbus.transports.embedded._server_guardian import free_port, listen_once
from agentbus.transports.embedded._store_check import STORE, find_bad_blocks, preserve_blocks
from agentbus.transports.nats._transport import NatsTransport

from .. import _output as output
from .._broker_connection import CONNECT_S
from .._common_options import count, duration, port, tell, whole_seconds
from .._error_output import UsageError
from .._output import note
from ._realm._init_options import add_founding, check_founded, demands_of, files_of, given, layout_of

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

LOOPBACK = ("127.", "::1", "localhost")
DEFAULT_HOST, DEFAULT_PORT = "127.0.0.1", 4222
SETTLED = "These options work as in agentbus realm init. They do not change an existing realm."
SOON = timedelta(days=30)
"""Warn if the certificate expires within this time."""


def configure(parser: ArgumentParser) -> None:
    parser.add_argument(
        "file", type=Path, nargs="?", metavar="FILE", help="a machine file that 'agentbus realm init' has written"
    )
    parser.add_argument(
        "--no-enroller", action="store_true", help="with FILE: run only nats-server, which is required for a restore"
    )
    parser.add_argument(
        "--allow-damaged",
        action="store_true",
        help="with FILE: run even with a damaged store, without comparisons or repairs. Clients may then miss data",
    )
    parser.add_argument(
        "--valid", type=whole_seconds, metavar="TIME", help="with FILE: how long identities are valid (default: 1h)"
    )
    parser.add_argument(
        "--port", type=port, default=DEFAULT_PORT, help="the port, or 0 for any free port (default: 4222)"
    )
    parser.add_argument("--host", default=DEFAULT_HOST, help="the address to listen on (default: 127.0.0.1)")
    parser.add_argument(
        "--data",
        type=Path,
        metavar="DIR",
        help="the server's data folder (default: the folder that embedded:// uses, or with FILE a folder under "
        "$AGENTBUS_HOME)",
    )
    parser.add_argument(
        "--secure",
        action="store_true",
        help="require identities, and create a secure realm in the data folder if it has none",
    )
    parser.add_argument("--config-only", action="store_true", help="print the server's configuration and exit")
    parser.add_argument("--show-credentials", action="store_true", help="also print the password")
    parser.add_argument(
        "--max-payload", type=count, metavar="BYTES", help="the maximum size of a NATS message (default: 1 MiB)"
    )
    parser.add_argument(
        "--sync-interval",
        type=_interval,
        metavar="TIME",
        help="how often stored messages are flushed to disk (default: $AGENTBUS_SYNC_INTERVAL, otherwise 'always', "
        "which flushes each message before it is acknowledged)",
    )
    parser.add_argument(
        "--monitor-port",
        type=port,
        metavar="PORT",
        help="serve nats-server's HTTP monitoring on this port of 127.0.0.1",
    )
    parser.add_argument(
        "--websocket",
        type=port,
        metavar="PORT",
        help="accept WebSocket connections from browsers on this port; 0 picks a free port",
    )
    parser.add_argument(
        "--origin",
        action="append",
        default=[],
        metavar="URL",
        help="allow WebSocket connections from pages of this origin, for example http://localhost:3000; "
        "repeatable (default: any origin)",
    )
    realm = parser.add_argument_group("options for the realm that --secure creates", SETTLED)
    add_founding(realm.add_argument, name="--realm-name")


def _interval(text: str) -> str:
    """Convert a time to the format of nats-server."""
    if text == "always":
        return text
    try:
        milliseconds = round(duration(text) * 1000)
    except ArgumentTypeError as error:
        raise ArgumentTypeError(f"{error}, or always") from None
    return f"{milliseconds}ms" if milliseconds % 1000 else f"{milliseconds // 1000}s"


def execute(arguments: Namespace) -> int:
    """Run the server, or print its configuration."""
    require_unix("agentbus server", "Use the embedded server, start nats-server yourself")
    if arguments.file is not None:
        return _serve_machine(arguments)
    if arguments.no_enroller or arguments.valid:
        raise UsageError("--no-enroller and --valid need a machine file, as in: agentbus server HOST.server")
    if arguments.allow_damaged:
        raise UsageError("--allow-damaged needs a machine file. A single server starts with a damaged store anyway")
    if arguments.origin and arguments.websocket is None:
        raise UsageError("--origin is for a websocket: add --websocket PORT")
    if arguments.websocket is not None and not arguments.config_only:
        arguments.websocket = _free(arguments.websocket)
    if arguments.secure:
        return serve_secure(arguments)
    if words := given(arguments):
        raise UsageError(f"{', '.join(words)} can be used only with --secure, which creates a realm")
    options = _options(arguments)
    folder = arguments.data.absolute() if arguments.data else server_folder()
    if arguments.config_only:
        config = render(options, folder)
        if arguments.json:
            output.record({"data": str(folder), "configuration": config})
        else:
            output.line(config.rstrip())
        return 0

    return run_async(_serve(arguments, folder, options))


def _serve_machine(arguments: Namespace) -> int:
    from agentbus.security._machine_runner import Machine
    from agentbus.security.realm._identity_issuer import LONGEST_S, VALID_S

    parser = ArgumentParser()
    configure(parser)
    for name, default in vars(parser.parse_args([])).items():
        if (
            name not in ("file", "data", "no_enroller", "allow_damaged", "valid", "sync_interval")
            and getattr(arguments, name) != default
        ):
            raise UsageError(
                f"--{name.replace('_', '-')} cannot be combined with a machine file, which holds the server's "
                "settings. Edit DIR/servers/N/server.conf, run agentbus realm push DIR, and copy the file again"
            )
    if (arguments.valid or 0) > LONGEST_S // 2:
        raise UsageError(f"--valid is too long. Use at most {LONGEST_S // 2 // 86400}d")
    configure_logs("info")
    machine = Machine(
        arguments.file,
        arguments.data,
        enroller=not arguments.no_enroller,
        allow_damaged=arguments.allow_damaged,
        valid_s=arguments.valid or VALID_S,
        sync_interval=arguments.sync_interval,
    )

    def started(pid: int) -> None:
        realm, number = machine.file.state.public, machine.file.number
        server = {"server": f"{realm.realm}-{number}", "url": realm.urls[number - 1], "pid": pid}
        tell(arguments, {"realm": realm.realm, **server, "data": str(machine.data)})

    run_async(until_stopped(machine.run(started), "machine", hurry=machine.hurry))
    return 0


def _free(websocket: int) -> int:
    """Check that the WebSocket port is free, or pick a free port for 0. Raises `ServerFailed`."""

    try:
        return listen_once("127.0.0.1", websocket) if websocket else free_port("127.0.0.1", 0)
    except OSError as error:
        text = f"can't listen on port {websocket} for the websocket ({error.strerror})"
        raise ServerFailed(f"{text}: stop the program that uses it, or choose another port") from None


def _options(arguments: Namespace) -> ServerOptions:

    given = {name: getattr(arguments, name) for name in ("max_payload", "sync_interval", "monitor_port")}
    given |= {"websocket_port": arguments.websocket, "websocket_origins": tuple(arguments.origin)}
    return ServerOptions(**{name: value for name, value in given.items() if value is not None})


async def _serve(arguments: Namespace, folder: Path, options: ServerOptions) -> int:
    configure_logs("warning")

    async def run(lock: ServerLock) -> None:
        async with serve(folder, host=arguments.host, port=arguments.port, options=options, reservation=lock) as server:
            arguments.port = server.address.port  # Clients must find the server again after a restart.
            _tell(arguments, server)
            reporter = StoreReporter(folder, server.address.server_name)
            async with background(reporter.run(lambda: _connect(server)), "store reporter"):
                await server.wait()

    async def run_in_reserved_folder() -> None:
        await wait_if_full(folder)
        async with reserve_folder(folder) as lock:
            await _run_single(partial(run, lock), folder)

    await until_stopped(run_in_reserved_folder(), "server")
    return 0


@asynccontextmanager
async def _connect(server: ForegroundServer) -> AsyncGenerator[NatsTransport]:
    address = server.address
    transport = NatsTransport(address.url, name="store-check", user=address.user, password=address.password)
    await transport.connect(timeout_s=CONNECT_S)
    try:
        yield transport
    finally:
        await transport.close()


async def _run_single(run: Callable[[], Coroutine[Any, Any, None]], folder: Path) -> None:
    """Run a server that has no replicas. Report damaged files before each start, and restart it after a full disk."""
    while True:
        await wait_if_full(folder / STORE)
        preserve_blocks(folder, await find_bad_blocks(folder))
        await race(run(), until_space_returns(folder / STORE), name="server")


def _tell(arguments: Namespace, server: ForegroundServer) -> None:

    address = server.address
    fields: dict[str, Any] = {
        "url": address.url,
        "host": arguments.host,
        "port": address.port,
        "monitor_port": arguments.monitor_port,
        "websocket": None if arguments.websocket is None else f"ws://127.0.0.1:{arguments.websocket}",
        "data": str(server.folder),
        "configuration": str(server.config),
        "log": str(server.log),
        "pid": address.server_pid,
        "user": address.user,
        "credentials": str(server.folder / "credentials.json"),
        "embedded_url": "embedded://" if server.folder == server_folder() else f"embedded://{server.folder}",
    }
    if arguments.show_credentials:
        fields["password"] = address.password
    if arguments.json:
        output.record(fields)
        return
    for name, value in fields.items():
        if value is not None:
            output.line(f"{name.replace('_', ' '):<16}{value}")
    if not arguments.host.startswith(LOOPBACK):
        output.note(f"warning: {arguments.host} can be reached from other machines, and passwords travel in the clear")


def serve_secure(arguments: Namespace) -> int:
    """Create the realm if necessary, and run its server and an enroller until SIGTERM or Ctrl-C."""
    if arguments.config_only or arguments.show_credentials:
        raise UsageError(
            "--secure uses no password, and its configuration is a file in the realm's folder. Leave out "
            "--config-only and --show-credentials"
        )

    folder = arguments.data or server_folder("secure")
    run_async(_serve_realm(arguments, _realm(arguments, folder)))
    return 0


def _realm(arguments: Namespace, folder: Path) -> RealmFolder:
    from agentbus.security.realm._creation import create
    from agentbus.security.realm._server_config import NEW_REALM_DISK_BYTES, ServerLimits
    from agentbus.security.realm._state_file import REALM

    from ._realm._layout_checks import check_new_realm

    where = folder / "realm"
    if (where / REALM).exists():
        realm = _migrated(where)
        check_founded(arguments, realm)
        if arguments.realm_name not in ("default", realm.public.realm):
            note(f"warning: --realm-name is ignored, because the realm in {where} is named {realm.public.realm!r}")
        return realm
    host = arguments.host
    limits = ServerLimits(disk_bytes=NEW_REALM_DISK_BYTES)
    if arguments.max_payload is not None:
        limits = replace(limits, payload=arguments.max_payload)
    layout = layout_of(arguments)
    check_new_realm(layout, 1)
    return create(
        where,
        layout,
        now_s=int(time()),
        hosts=["127.0.0.1" if host in ("0.0.0.0", "::") else host],
        port=arguments.port or free_port(host, 0),
        listen=host,
        limits=limits,
        admission=demands_of(arguments),
    )


def _migrated(folder: Path) -> RealmFolder:
    """Open a realm's folder. If it needs ``realm push``, run its server for that, because nothing else would."""
    from agentbus.security.realm._operator_folder import RealmFolder
    from agentbus.security.realm._server_process import serve_realm

    from ._realm._folder_migration import MigratingFolder
    from ._realm._server_sync import push_realm

    async def migrate() -> None:
        async with serve_realm(realm, now_s=int(time())):
            await asyncio.to_thread(push_realm, realm)

    if not (realm := MigratingFolder(folder)).is_current:
        run_async(migrate())
    return RealmFolder(folder)


def _warn(realm: RealmFolder) -> None:
    """Warn if the server's certificate expires soon. After that, no client can connect."""
    from agentbus.security.realm._certificates import end_of

    left = end_of(realm.certificate) - datetime.now(UTC)
    if left < SOON:
        folder = shell_word(realm.folder)
        note(f"warning: the server's certificate ends in {left.days} days. Run: agentbus realm renew {folder}")


def _warn_of_ignored_options(arguments: Namespace, config: Path) -> None:
    """Warn about each option that a secure server ignores because its configuration file takes precedence."""
    from agentbus.messaging._sites._config_syntax import parse_config
    from agentbus.security._credentials import read_secret
    from agentbus.security.realm._server_config import has_setting

    requested = (
        ("--host", "host", None if arguments.host == DEFAULT_HOST else arguments.host),
        ("--port", "port", None if arguments.port == DEFAULT_PORT else arguments.port),
        ("--max-payload", "max_payload", arguments.max_payload),
        ("--monitor-port", "http", arguments.monitor_port and f"127.0.0.1:{arguments.monitor_port}"),
        ("--sync-interval", "sync_interval", arguments.sync_interval),
    )
    settings = parse_config(read_secret(config, "restore it from a backup"), config)
    for option, name, value in requested:
        if value and not has_setting(settings, name, value):
            note(f"warning: {option} is ignored, because a secure server reads the setting {name} from {config}")


async def _serve_realm(arguments: Namespace, realm: RealmFolder) -> None:
    from agentbus.security._node_credential_rotation import Identity
    from agentbus.security.enroller._service import Enroller
    from agentbus.security.realm._operator_folder import ENROLLER
    from agentbus.security.realm._server_process import serve_realm
    from agentbus.security.realm._server_push_and_drift import connect_as

    configure_logs("warning")

    async def run() -> None:
        async with serve_realm(
            realm, now_s=int(time()), websocket_port=arguments.websocket, websocket_origins=arguments.origin
        ) as server:
            identity = Identity.load(realm.enroller / ENROLLER)
            async with Node(identity=identity, agents={"enroller": Enroller(realm.enroller)}):
                fields = {**files_of(realm), "pid": server.pid}
                if arguments.websocket is not None:
                    host = urlsplit(realm.public.urls[0]).netloc.rpartition(":")[0]
                    fields["websocket"] = f"wss://{host}:{arguments.websocket}"
                tell(arguments, fields)
                _warn(realm)
                _warn_of_ignored_options(arguments, server.folder / "server.conf")
                reporter = StoreReporter(server.folder, realm.state.server_name(1), realm.public.realm)
                async with background(
                    reporter.run(lambda: connect_as(realm, "enroller", int(time()), CONNECT_S)), "store reporter"
                ):
                    await server.wait()

    await until_stopped(_run_single(run, realm.server()), "secure server")

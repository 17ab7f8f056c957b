"""Run a nats-server with JetStream in the foreground, until SIGTERM or Ctrl-C.

Programs of this user find it by its data folder without being told more; others need its user and password, which
stand in credentials.json in that folder. The password is printed with --show-credentials only.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, ArgumentTypeError, Namespace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from agentbus.errors import ServerFailed
from agentbus.observability import _log_setup as logs
from agentbus.observability._terminal import shell_word
from agentbus.runtime._node import Node
from agentbus.runtime._run import until_stopped
from agentbus.transports.embedded._config import ServerOptions, render, server_folder
from agentbus.transports.embedded._foreground_server import ForegroundServer, serve
from agentbus.transports.embedded._server_guardian import free_port, listen_once

from .. import _output as output
from .._common_options import count, duration, port, tell
from .._error_output import UsageError
from .._output import note
from ._realm._init_options import add_founding, check_founded, demands_of, files_of, given, layout_of

if TYPE_CHECKING:
    from agentbus.security.realm._folder import RealmFolder

LOOPBACK = ("127.", "::1", "localhost")
SETTLED = "as of agentbus realm init; a realm that is there already stays as it is"
SOON = timedelta(days=30)
"""Less than that left of a certificate is told."""


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.add_argument("--port", type=port, default=4222, help="0 for any free one (default: 4222)")
    parser.add_argument("--host", default="127.0.0.1", help="the address to listen on (default: 127.0.0.1)")
    parser.add_argument("--data", type=Path, metavar="DIR", help="its folder (default: that of embedded://)")
    parser.add_argument("--secure", action="store_true", help="with identities: make a realm in its folder, or use it")
    parser.add_argument("--config-only", action="store_true", help="print the configuration it would get, and end")
    parser.add_argument("--show-credentials", action="store_true", help="print the password, too")
    parser.add_argument("--max-payload", type=count, metavar="BYTES", help="the largest message (default: 1 MiB)")
    parser.add_argument(
        "--sync-interval",
        type=_interval,
        metavar="TIME",
        help="seconds after which stored messages are forced to the disk; always: before each is acknowledged",
    )
    parser.add_argument("--monitor-port", type=port, metavar="PORT", help="nats-server's HTTP monitoring, on 127.0.0.1")
    parser.add_argument("--websocket", type=port, metavar="PORT", help="a websocket for web pages; 0 for any free port")
    parser.add_argument(
        "--origin",
        action="append",
        default=[],
        metavar="URL",
        help="of the web pages that may use the websocket: http://localhost:3000; repeatable (default: any)",
    )
    realm = parser.add_argument_group("the realm that --secure makes where there is none", SETTLED)
    add_founding(realm.add_argument, name="--realm-name")


def _interval(text: str) -> str:
    """A time as nats-server reads it."""
    if text == "always":
        return text
    try:
        milliseconds = round(duration(text) * 1000)
    except ArgumentTypeError as error:
        raise ArgumentTypeError(f"{error}, or always") from None
    return f"{milliseconds}ms" if milliseconds % 1000 else f"{milliseconds // 1000}s"


def execute(arguments: Namespace) -> int:
    """Runs the server, or prints its configuration."""

    if arguments.origin and arguments.websocket is None:
        raise UsageError("--origin is for a websocket: add --websocket PORT")
    if arguments.websocket is not None and not arguments.config_only:
        arguments.websocket = _free(arguments.websocket)
    if arguments.secure:
        return serve_secure(arguments)
    if words := given(arguments):
        raise UsageError(f"{', '.join(words)}: for a realm, which --secure makes")
    options = _options(arguments)
    folder = arguments.data.absolute() if arguments.data else server_folder()
    if arguments.config_only:
        config = render(options, folder)
        if arguments.json:
            output.record({"data": str(folder), "configuration": config})
        else:
            output.line(config.rstrip())
        return 0

    return asyncio.run(_serve(arguments, folder, options))


def _free(websocket: int) -> int:
    """The websocket's port, which nobody uses; one of its own for 0. Raises `ServerFailed`."""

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

    async with serve(folder, host=arguments.host, port=arguments.port, options=options) as server:
        _tell(arguments, server)
        await until_stopped(server.wait(), "server")
    return 0


def _tell(arguments: Namespace, server: ForegroundServer) -> None:

    address = server.address
    told: dict[str, Any] = {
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
        told["password"] = address.password
    if arguments.json:
        output.record(told)
        return
    for name, value in told.items():
        if value is not None:
            output.line(f"{name.replace('_', ' '):<16}{value}")
    if not arguments.host.startswith(LOOPBACK):
        output.note(f"warning: {arguments.host} can be reached from other machines, and passwords travel in the clear")


def serve_secure(arguments: Namespace) -> int:
    """Makes a realm where there is none, and runs its server until SIGTERM or Ctrl-C."""
    if arguments.config_only or arguments.show_credentials:
        raise UsageError("--secure knows no password: its configuration is a file in the realm that it makes")

    folder = arguments.data or server_folder("secure")
    asyncio.run(_serve_realm(arguments, _realm(arguments, folder)))
    return 0


def _realm(arguments: Namespace, folder: Path) -> RealmFolder:
    from agentbus.security.realm._creation import create
    from agentbus.security.realm._folder import RealmFolder
    from agentbus.security.realm._server_config import ServerLimits
    from agentbus.security.realm._state import REALM

    where = folder / "realm"
    if (where / REALM).exists():
        realm = RealmFolder(where)
        check_founded(arguments, realm)
        return realm
    host = arguments.host
    limits = ServerLimits() if arguments.max_payload is None else ServerLimits(payload=arguments.max_payload)
    return create(
        where,
        layout_of(arguments),
        now_s=int(time()),
        hosts=["127.0.0.1" if host in ("0.0.0.0", "::") else host],
        port=arguments.port or free_port(host, 0),
        listen=host,
        limits=limits,
        admission=demands_of(arguments),
    )


def _warn(realm: RealmFolder) -> None:
    """Says so when the server's certificate ends soon: then nobody connects any more."""
    from agentbus.security.realm._certificates import end_of

    left = end_of(realm.certificate) - datetime.now(UTC)
    if left < SOON:
        folder = shell_word(realm.folder)
        note(f"warning: the server's certificate ends in {left.days} days: agentbus realm renew {folder}")


async def _serve_realm(arguments: Namespace, realm: RealmFolder) -> None:
    from agentbus.security._identity import Identity
    from agentbus.security.enroller._service import Enroller
    from agentbus.security.realm._folder import ENROLLER
    from agentbus.security.realm._server_process import serve_realm

    logs.configure("warning")

    async def run() -> None:
        async with serve_realm(
            realm, now_s=int(time()), websocket_port=arguments.websocket, websocket_origins=arguments.origin
        ) as server:
            identity = Identity.load(realm.enroller / ENROLLER)
            async with Node(identity=identity, agents={"enroller": Enroller(realm.enroller)}):
                told = {**files_of(realm), "pid": server.pid}
                if arguments.websocket is not None:
                    host = urlsplit(realm.public.urls[0]).netloc.rpartition(":")[0]
                    told["websocket"] = f"wss://{host}:{arguments.websocket}"
                tell(arguments, told)
                _warn(realm)
                await server.wait()

    await until_stopped(run(), "secure server")

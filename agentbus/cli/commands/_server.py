"""Run a nats-server with JetStream in the foreground, until SIGTERM or Ctrl-C.

Programs of this user find it by its data folder without being told more; others need its user and password, which
stand in credentials.json in that folder. The password is printed with --show-credentials only.
"""

from __future__ import annotations

from argparse import ArgumentParser, ArgumentTypeError, Namespace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from .._common_options import count, duration, port
from .._error_output import UsageError
from .._realm._init_options import add_founding, given

if TYPE_CHECKING:
    from agentbus.transports.embedded._config import ServerOptions
    from agentbus.transports.embedded._foreground_server import ForegroundServer

LOOPBACK = ("127.", "::1", "localhost")
SETTLED = "as of agentbus realm init; a realm that is there already stays as it is"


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
    from agentbus.transports.embedded._config import render, server_folder

    from .. import _output as output

    if arguments.origin and arguments.websocket is None:
        raise UsageError("--origin is for a websocket: add --websocket PORT")
    if arguments.websocket is not None and not arguments.config_only:
        arguments.websocket = _free(arguments.websocket)
    if arguments.secure:
        from .._server._secure_server import serve_secure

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
    import asyncio

    return asyncio.run(_serve(arguments, folder, options))


def _free(websocket: int) -> int:
    """The websocket's port, which nobody uses; one of its own for 0. Raises `ServerFailed`."""
    from agentbus.errors import ServerFailed
    from agentbus.transports.embedded._server_guardian import free_port, listen_once

    try:
        return listen_once("127.0.0.1", websocket) if websocket else free_port("127.0.0.1", 0)
    except OSError as error:
        text = f"can't listen on port {websocket} for the websocket ({error.strerror})"
        raise ServerFailed(f"{text}: stop the program that uses it, or choose another port") from None


def _options(arguments: Namespace) -> ServerOptions:
    from agentbus.transports.embedded._config import ServerOptions

    given = {name: getattr(arguments, name) for name in ("max_payload", "sync_interval", "monitor_port")}
    given |= {"websocket_port": arguments.websocket, "websocket_origins": tuple(arguments.origin)}
    return ServerOptions(**{name: value for name, value in given.items() if value is not None})


async def _serve(arguments: Namespace, folder: Path, options: ServerOptions) -> int:
    from agentbus.runtime._run import until_stopped
    from agentbus.transports.embedded._foreground_server import serve

    async with serve(folder, host=arguments.host, port=arguments.port, options=options) as server:
        _tell(arguments, server)
        await until_stopped(server.wait(), "server")
    return 0


def _tell(arguments: Namespace, server: ForegroundServer) -> None:
    from agentbus.transports.embedded._config import server_folder

    from .. import _output as output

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

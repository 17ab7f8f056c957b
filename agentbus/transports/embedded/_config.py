"""The options, the folder and the configuration file of an embedded nats-server.

The configuration has two files. This module renders ``server.conf``, which contains no secrets. It includes
``run.conf``, which the guardian writes for each run with the address, name, user and password.

Reference: https://docs.nats.io/running-a-nats-service/configuration
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import unquote, urlsplit

from agentbus._support._disk_space import free_bytes
from agentbus._support._disk_sync import check_sync_interval, default_sync_interval
from agentbus._support._file_operations import absolute_path_in_url
from agentbus._support._state_folders import state_home
from agentbus._support._validation import AtLeast, AtMost, check_settings
from agentbus.errors import ConfigurationError, UnknownScheme
from agentbus.transports.embedded._server_guardian import CONFIG, LOG, RUN_CONFIG
from agentbus.transports.embedded._websocket_config import websocket

DEFAULT_NAME = "default"
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
_MIN_STORE_BYTES = 4 << 30
"""The lowest default limit, so that a first start on a nearly full disk does not limit the server later."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerOptions:
    """The options of an embedded server.

    Attributes:
        max_payload: The maximum size of a message with its headers, from 1 KiB to 64 MiB. The default is 1 MiB.
        sync_interval: How often JetStream syncs its files to disk, such as ``10s``. The default is
            ``$AGENTBUS_SYNC_INTERVAL``, or else ``always``, which syncs each write before it is acknowledged.
        max_memory_bytes: The memory limit of JetStream. By default, nats-server uses up to 3/4 of the memory.
        max_store_bytes: The disk limit of JetStream. The default is 3/4 of the free space, but at least 4 GiB, and
            at least the limit of the folder's previous server.
        monitor_port: The port on 127.0.0.1 for HTTP monitoring, which needs no password. It is off by default.
        websocket_port: The port on 127.0.0.1 for WebSocket connections from web pages. It is off by default.
        websocket_origins: The origins of the pages that may connect, such as ``http://localhost:3000``. By default, any
            page that knows the password may connect.
        log_bytes: The size at which the log is rotated. Two old logs are kept.

    Raises:
        ConfigurationError: A value is out of range.
    """

    max_payload: Annotated[int, AtLeast(1 << 10), AtMost(1 << 26)] = 1 << 20
    sync_interval: str | None = None
    max_memory_bytes: Annotated[int | None, AtLeast(1 << 10)] = None
    max_store_bytes: Annotated[int | None, AtLeast(1 << 10)] = None
    monitor_port: Annotated[int | None, AtLeast(1), AtMost(65_535)] = None
    log_bytes: Annotated[int, AtLeast(1 << 10)] = 1 << 20
    websocket_port: Annotated[int | None, AtLeast(1), AtMost(65_535)] = None
    websocket_origins: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        check_settings(self)
        if self.sync_interval is not None:
            check_sync_interval(self.sync_interval, "sync_interval")
        if self.websocket_port is not None:
            websocket(self.websocket_port, self.websocket_origins)


def is_public(host: str) -> bool:
    """Return whether other machines may be able to reach a server that listens on this address."""
    try:
        return not ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() != "localhost"


def storage_settings(folder: Path) -> dict[str, Any]:
    """Return the ``jetstream`` block of the folder's running or previous server, or an empty dict."""
    with suppress(OSError, ValueError):
        if found := re.search(r"^jetstream: (\{.*\})$", (folder / CONFIG).read_text("utf-8"), re.MULTILINE):
            return json.loads(found[1])
    return {}


def _default_store_bytes(folder: Path) -> int:
    """Never lower the limit, because the streams have reserved their space, and no new stream would fit beside them."""
    whole_gib = free_bytes(folder) * 3 // 4 >> 30
    return max(_MIN_STORE_BYTES, whole_gib << 30, storage_settings(folder).get("max_file_store", 0))


def render(options: ServerOptions, folder: Path, *, public: bool = False, store_bytes: int = 0) -> str:
    """Return the content of ``server.conf``. JSON strings are valid in nats-server's configuration language.

    `store_bytes` replaces the default of `ServerOptions.max_store_bytes`, which changes with the disk's free space.

    A `public` server drops a silent client after 15 to 20 s, because the client's machine may have lost its power. On
    loopback, the kernel closes the connection of a dead process, and a silent client is usually paused in a debugger.
    """
    store: dict[str, str | int] = {
        "store_dir": str(folder / "jetstream"),
        "sync_interval": options.sync_interval or default_sync_interval(),
        "max_file_store": options.max_store_bytes or store_bytes or _default_store_bytes(folder),
    }
    if options.max_memory_bytes is not None:
        store["max_memory_store"] = options.max_memory_bytes
    settings: dict[str, object] = {
        "max_payload": options.max_payload,
        "log_file": str(folder / LOG),
        "logfile_size_limit": options.log_bytes,
        "logfile_max_num": 2,
        "jetstream": store,
    }
    if public:
        settings |= {"ping_interval": "5s", "ping_max": 2}
    if options.monitor_port is not None:
        settings["http"] = f"127.0.0.1:{options.monitor_port}"
    if options.websocket_port is not None:
        settings["websocket"] = websocket(options.websocket_port, options.websocket_origins)
    lines = ["# Written by agentbus; changes are lost.", f"include '{RUN_CONFIG}'"]
    lines += [f"{key}: {json.dumps(value, ensure_ascii=False)}" for key, value in settings.items()]
    return "\n".join(lines) + "\n"


def server_folder(name: str = DEFAULT_NAME, *, home: Path | None = None) -> Path:
    """Return the folder of the named embedded server. Raises `ConfigurationError` for an invalid name."""
    if not _NAME.fullmatch(name):
        raise ConfigurationError(
            f"{name!r} is not a valid name for an embedded server. Use 1 to 64 letters, digits, '-' and '_'"
        )
    return (home or state_home()) / "server" / name


def embedded_folder(url: str, *, home: Path | None = None) -> Path:
    """Return the folder for ``embedded://``, ``embedded://NAME`` or ``embedded:///absolute/path``.

    Raises:
        UnknownScheme: The URL has another scheme.
        ConfigurationError: The URL has none of these forms.
    """
    if not url.startswith("embedded:"):
        raise UnknownScheme(f"{url!r} does not have the scheme of the embedded server, embedded://")
    if on_drive := absolute_path_in_url(unquote(url.removeprefix("embedded://"))):
        return Path(on_drive)
    parts = urlsplit(url)
    path = unquote(parts.path)
    if parts.query or parts.fragment or (parts.netloc and path not in ("", "/")):
        raise ConfigurationError(f"{url!r}: write embedded://, embedded://NAME or embedded:///absolute/path")
    if path not in ("", "/"):
        return Path(path)
    return server_folder(parts.netloc or DEFAULT_NAME, home=home)

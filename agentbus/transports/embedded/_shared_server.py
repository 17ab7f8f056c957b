"""The shared embedded nats-server. There is one for each user and name, and it stops after its last client process.

A process that uses a server only holds a shared lock on ``users.lock`` in the server's folder. A detached guardian
process (`_server_guardian`) runs the server, restarts it when it dies, and stops it when no process holds the lock,
however those processes ended. If the guardian dies too, the next call to `EmbeddedServer.ensure` starts another
guardian with the same data and, if it is still free, the same port.

The server listens only on 127.0.0.1 and requires a password. The password changes with each run, and is stored only in
files and a folder to which other users have no access.

`EmbeddedTransport` resolves the server's address before every connection attempt. This restarts a server that has died,
and finds a server whose port has changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Self

from agentbus._concurrency._daemon import EXTRA_START_S
from agentbus.errors import ConfigurationError, ServerFailed
from agentbus.transports.embedded._config import (
    DEFAULT_NAME,
    ServerOptions,
    embedded_folder,
    render,
    server_folder,
    storage_settings,
)
from agentbus.transports.embedded._file_lock import ServerLock, make_private, try_lock
from agentbus.transports.embedded._guardian_launcher import (
    ServerAddress,
    answers,
    failure_stamp,
    failure_text,
    late_text,
    read_address,
    start_guardian,
)
from agentbus.transports.embedded._server_guardian import CONFIG, GUARDIAN_LOCK, USERS_LOCK

from ..._support._storage_defaults import STORAGE_S
from ...errors import Unauthorized
from .._interface import ConsumerSpec, Consumption, Job, LinkWatcher, StreamSpec
from ..nats._transport import Endpoint, NatsTransport

ANYWHERE = "nats://127.0.0.1"
_POLL_S = 0.01


async def acquire(
    name: str = DEFAULT_NAME,
    *,
    home: Path | None = None,
    folder: Path | None = None,
    options: ServerOptions | None = None,
    timeout_s: float = 10.0,
) -> EmbeddedServer:
    """Start or join the named server, and return a handle once the server responds.

    Release the handle when you are done, or use it as an async context manager.

    Args:
        name: Up to 64 characters that match ``[A-Za-z0-9][A-Za-z0-9_-]*``. Each name has its own persistent data.
        home: The state folder to use instead of the default.
        folder: The server's folder, instead of a folder derived from `name`.
        options: The options to use if this call starts the server. None accepts the options of a running server, and
            otherwise uses the defaults.
        timeout_s: The timeout in seconds.

    Raises:
        ServerFailed: The server failed or did not start in time. The message contains the end of its log.
        ConfigurationError: The name is invalid, or the server is already running with other options.
    """
    where = await asyncio.to_thread(make_private, folder or server_folder(name, home=home))
    deadline = asyncio.get_running_loop().time() + timeout_s
    try:
        async with asyncio.timeout_at(deadline):
            users = await _share(where)
    except TimeoutError:
        raise ServerFailed(late_text(where, None, timeout_s)) from None
    server = EmbeddedServer(where, users, options)
    try:
        await server.ensure(timeout_s=max(0.0, deadline - asyncio.get_running_loop().time()))
    except BaseException:
        server.release()
        raise
    return server


async def acquire_url(
    url: str, *, home: Path | None = None, options: ServerOptions | None = None, timeout_s: float = 10.0
) -> EmbeddedServer:
    """Call `acquire` for ``embedded://``, ``embedded://NAME`` or ``embedded:///absolute/path``.

    Raises:
        UnknownScheme: The URL has another scheme.
        ServerFailed, ConfigurationError: See `acquire`.
    """
    return await acquire(folder=embedded_folder(url, home=home), options=options, timeout_s=timeout_s)


class EmbeddedServer:
    """A handle that keeps an embedded server running. Get one with `acquire`.

    The handle belongs to one process. It is released in a child of `os.fork`, which must acquire its own handle.
    """

    def __init__(self, folder: Path, users: ServerLock, options: ServerOptions | None) -> None:
        self._folder = folder
        self._users = users
        self._options = options
        self._config: str | None = None
        self._address: ServerAddress | None = None

    @property
    def folder(self) -> Path:
        """The folder with the server's data, log and configuration."""
        return self._folder

    @property
    def address(self) -> ServerAddress:
        """The address that the last `ensure` found. Raises `ServerFailed` if `ensure` has never succeeded."""
        if self._address is None:
            raise ServerFailed(f"the embedded server in {self._folder} has not been reached yet: await ensure() first")
        return self._address

    async def ensure(self, *, timeout_s: float = 10.0) -> ServerAddress:
        """Restart the server if necessary, and return its address once it responds.

        Call this before each connection attempt, because a restart changes the password and may change the port.

        Raises:
            ServerFailed: The server failed or did not start in time. The message contains the end of its log.
            ConfigurationError: The server is already running with other options.
        """
        stamp = failure_stamp(self._folder)
        address: ServerAddress | None = None
        try:
            async with asyncio.timeout(timeout_s):
                await self._keep_lock()
                while True:
                    if failure_stamp(self._folder) != stamp:
                        raise ServerFailed(failure_text(self._folder))
                    await self._start_if_gone()
                    address = read_address(self._folder)
                    if address is not None and await answers(address):
                        break
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise ServerFailed(late_text(self._folder, address, timeout_s)) from None
        self._check_options()
        self._address = address
        return address

    def release(self) -> None:
        """Release the handle. The server stops soon after its last handle is released. A second call does nothing."""
        self._users.release()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()

    async def _keep_lock(self) -> None:
        """Take the lock again if its file was removed. Raises `ServerFailed` after a release or a fork."""
        _ = self._users.fd
        if not self._users.held:
            make_private(self._folder)
            self._users.release()
            self._users = await _share(self._folder)

    async def _start_if_gone(self) -> None:
        lock = try_lock(self._folder / GUARDIAN_LOCK, shared=False)
        if lock is not None:
            try:
                config = self._config or render(self._options or ServerOptions(), self._folder)
            except BaseException:
                lock.release()
                raise
            await asyncio.to_thread(start_guardian, self._folder, lock, config)

    def _check_options(self) -> None:
        """Check the running server's options, and remember them in case this process has to restart the server."""
        config = (self._folder / CONFIG).read_text("utf-8")
        options = self._options
        limit = storage_settings(self._folder).get("max_file_store", 0)
        if options is not None and all(
            config != render(options, self._folder, public=each, store_bytes=limit) for each in (False, True)
        ):
            raise ConfigurationError(
                f"the embedded server in {self._folder} is already running with other options than {self._options}. "
                "Use another name, or stop the programs that use it."
            )
        self._config = config


async def _share(folder: Path) -> ServerLock:
    """Wait for the shared lock. The guardian blocks it only briefly, or while it stops an unused server."""
    while True:
        lock = try_lock(folder / USERS_LOCK, shared=True)
        if lock is not None:
            return lock
        await asyncio.sleep(_POLL_S)


class EmbeddedTransport(NatsTransport):
    """Connects to the embedded nats-server, which starts on demand and is shared by the processes of one user.

    The server gets a new password at each start, and its data stays in `AGENTBUS_HOME` until you delete it. A hung
    server is reported, but not restarted. A watchdog process stops the server after its last client. Except on Linux,
    killing the watchdog leaves the server running until its next use. On Windows, the server has an extra 50 s to
    start, because of virus scanners. Its folder cannot be deleted there until it has ended, a second or two later, so
    use pytest's ``tmp_path``.

    Args:
        where: The part of the URL after ``embedded://``, which is empty, a name or an absolute path.
    """

    def __init__(self, where: str, *, name: str = "agentbus") -> None:
        super().__init__(ANYWHERE, name=name, resolve=self._resolve)
        self._where = f"embedded://{where}"
        self._server: EmbeddedServer | None = None

    @property
    def url(self) -> str:
        return self._where

    async def connect(self, *, timeout_s: float = 10.0, watcher: LinkWatcher | None = None) -> None:
        """Start the server if necessary, and connect to it. See `Transport.connect`."""
        loop = asyncio.get_running_loop()
        timeout_s += EXTRA_START_S
        deadline = loop.time() + timeout_s
        if self._server is None:
            self._server = await acquire_url(self._where, timeout_s=timeout_s)
        try:
            while True:
                try:
                    await super().connect(timeout_s=max(0.1, deadline - loop.time()), watcher=watcher)
                    return
                except Unauthorized:
                    # The server was restarted in the meantime, and has a new password.
                    if loop.time() >= deadline:
                        raise
        except BaseException:
            self._server.release()
            self._server = None
            raise

    async def close(self, *, timeout_s: float = 1.0) -> None:
        """See `Transport.close`."""
        try:
            await super().close(timeout_s=timeout_s)
        finally:
            if self._server is not None:
                self._server.release()
                self._server = None

    async def ensure_stream(self, spec: StreamSpec, *, timeout_s: float = STORAGE_S) -> None:
        """See `Transport.ensure_stream`."""
        self._check_case(spec.name)
        await super().ensure_stream(spec, timeout_s=timeout_s)

    async def consume(
        self, spec: ConsumerSpec, receiver: Callable[[Job], None], *, timeout_s: float = STORAGE_S
    ) -> Consumption:
        """See `Transport.consume`."""
        self._check_case(spec.stream, "obs", spec.name)
        return await super().consume(spec, receiver, timeout_s=timeout_s)

    def _check_case(self, *parts: str) -> None:
        """On a disk that ignores case, nats-server would let two streams or consumers overwrite each other's files."""
        if self._server is None:
            return
        folder = self._server.folder.joinpath("jetstream/jetstream/$G/streams", *parts)
        with suppress(OSError):  # The folder does not exist yet.
            for other in folder.parent.iterdir():
                if other.name != folder.name and other.name.lower() == folder.name.lower() and other.samefile(folder):
                    raise ConfigurationError(
                        f"{folder.name!r} differs from the stored {other.name!r} only in case, which this disk "
                        "ignores. Use the stored spelling, or choose another realm, bucket or durable name."
                    )

    async def _resolve(self) -> Endpoint:
        assert self._server is not None, "connect before resolving"
        address = await self._server.ensure()
        return Endpoint(url=address.url, user=address.user, password=address.password)

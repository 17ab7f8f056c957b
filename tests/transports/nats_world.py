"""What the tests of the NATS transport share: waits that end, a broker by hand, certificates, a proxy to cut, and
virtual time for what talks to itself over sockets."""

from __future__ import annotations

import asyncio
import json
import selectors
import socket
import subprocess
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from agentbus._support._subjects import matches
from agentbus.testing._tcp_relays import close_listener
from agentbus.transports._interface import Headers, LinkState
from tests.virtual_loop import JumpingSelector, VirtualLoop


async def until(condition: Callable[[], object], what: str, *, within_s: float = 60.0) -> float:
    """Returns when `condition` holds, with the seconds it took."""
    loop = asyncio.get_running_loop()
    started = loop.time()
    while not condition():
        assert loop.time() - started < within_s, f"{what}: not within {within_s} s"
        await asyncio.sleep(0.01)
    return loop.time() - started


@contextmanager
def refusing_port() -> Iterator[int]:
    """A loopback port that refuses connections. No other program can listen on it meanwhile."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


class _ListeningSelector(JumpingSelector):
    """Advances the clock only when nothing has come."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        idle = timeout is None or timeout > 0
        return selectors.DefaultSelector.select(self, 0.001 if idle else 0) or super().select(timeout)


class LoopbackLoop(VirtualLoop):
    """Virtual time for two ends of a socket that are both on this loop: however slow the machine, no timer is due while
    there is something to read. The clock may be put forward by hand, as if the loop had been kept busy."""

    def __init__(self) -> None:
        self._jumping = _ListeningSelector()
        asyncio.SelectorEventLoop.__init__(self, self._jumping)

    def lag(self, seconds: float) -> None:
        self._jumping.now += seconds


def run_on_loopback(work: Coroutine[Any, Any, None]) -> None:
    """Runs a coroutine on a `LoopbackLoop` of its own."""
    with asyncio.Runner(loop_factory=LoopbackLoop) as runner:
        runner.run(work)


class Heard:
    """A receiver that keeps what it gets."""

    def __init__(self) -> None:
        self.bodies: list[bytes] = []

    def __call__(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        self.bodies.append(body)


class Watched:
    """A link watcher that keeps what it is told, and when."""

    def __init__(self) -> None:
        self.told: list[tuple[LinkState, str, float]] = []

    def __call__(self, state: LinkState, reason: str) -> None:
        self.told.append((state, reason, asyncio.get_running_loop().time()))

    def count(self, state: LinkState) -> int:
        return sum(each[0] is state for each in self.told)

    def last(self, state: LinkState) -> float:
        return [each[2] for each in self.told if each[0] is state][-1]


class FakeBroker:
    """Speaks as much NATS as a handshake needs, and keeps every line it is told. An async context manager.

    `info` is added to its INFO; `mute` accepts and says nothing. Between `pause` and `resume` it does nothing at all.
    To whoever asks something it says that nobody answers there.
    """

    def __init__(self, *, info: dict[str, Any] | None = None, mute: bool = False) -> None:
        self.lines: list[bytes] = []
        self.connections: list[asyncio.StreamWriter] = []
        self.port = 0
        self._info = {"server_id": "F", "version": "2.15.0", "max_payload": 1 << 20, "headers": True, **(info or {})}
        self._mute = mute
        self._awake = asyncio.Event()
        self._awake.set()
        self._subscriptions: dict[str, bytes] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        self._server: asyncio.Server | None = None

    @property
    def where(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def __aenter__(self) -> FakeBroker:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        await close_listener(self._server)
        self._awake.set()
        for writer in self.connections:
            writer.transport.abort()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._server.wait_closed()

    def say(self, data: bytes) -> None:
        """Writes to the latest connection."""
        self.connections[-1].write(data)

    def pause(self) -> None:
        self._awake.clear()

    def resume(self) -> None:
        self._awake.set()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections.append(writer)
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        await self._awake.wait()
        if not self._mute:
            writer.write(b"INFO " + json.dumps(self._info).encode() + b"\r\n")
        try:
            while line := await reader.readline():
                await self._awake.wait()
                self.lines.append(line)
                match line.split():
                    case [b"PING"] if not self._mute:
                        writer.write(b"PONG\r\n")
                    case [b"SUB", subject, *_, number]:
                        self._subscriptions[subject.decode()] = number
                    case [b"PUB", _, reply, _]:
                        for subject, number in self._subscriptions.items():
                            if matches(subject, reply.decode()):
                                writer.write(b"HMSG %b %b 16 16\r\nNATS/1.0 503\r\n\r\n\r\n" % (reply, number))
        except ConnectionError:
            pass
        finally:
            writer.close()


class Proxy:
    """Carries bytes to a port until it is cut; while cut, takes no connection. An async context manager."""

    def __init__(self, port: int) -> None:
        self.port = 0
        self._target = port
        self._cut = False
        self._open: set[asyncio.StreamWriter] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None

    async def __aenter__(self) -> Proxy:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        self.cut()
        await close_listener(self._server)
        await self._server.wait_closed()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def cut(self) -> None:
        self._cut = True
        for writer in self._open:
            writer.transport.abort()

    def mend(self) -> None:
        self._cut = False

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._cut:
            writer.transport.abort()
            return
        onward_reader, onward = await asyncio.open_connection("127.0.0.1", self._target)
        self._open |= {writer, onward}
        for source, sink in ((reader, onward), (onward_reader, writer)):
            task = asyncio.create_task(self._carry(source, sink))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _carry(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        try:
            while data := await source.read(65536):
                sink.write(data)
        except ConnectionError:
            pass
        finally:
            sink.transport.abort()
            self._open.discard(sink)


def certificates(folder: Path) -> Path:
    """An authority (ca.pem) and a server's certificate for 127.0.0.1 (cert.pem, key.pem), made by openssl."""

    def openssl(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True)

    curve = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
    usage = "keyUsage=critical,keyCertSign,digitalSignature"
    openssl("req", "-x509", *curve, "-keyout", "ca.key", "-out", "ca.pem", "-subj", "/CN=test-ca", "-addext", usage)
    openssl("req", *curve, "-keyout", "key.pem", "-out", "req.pem", "-subj", "/CN=server")
    (folder / "ext").write_text("subjectAltName=IP:127.0.0.1\n")
    signing = ("-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-extfile", "ext", "-days", "2")
    openssl("x509", "-req", "-in", "req.pem", "-out", "cert.pem", *signing)
    return folder

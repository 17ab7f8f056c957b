"""The guardian: a small supervisor process that owns one nats-server, and outlives the process that started it.

It runs as a script (``python -I -S _server_guardian.py FOLDER LOCK_FD``), and starts in about 20 ms. It must therefore
import little of the agentbus package and of the standard library. It reads its plan as one JSON line from
standard input, so that no secret appears in its arguments or environment.

Invariants:

* **There is one guardian for each folder.** The starting process takes ``guardian.lock``, and the guardian inherits it.
  The kernel thus guarantees that there is no guardian if the lock is free.
* **There is one server for each store.** The nats-server inherits ``server.lock``, which contains its process id. The
  server is killed together with its guardian. If that fails, the next guardian finds the lock held and kills it.
* **No server runs without users.** Users of a shared server hold a shared lock on ``users.lock``. When the guardian can
  take that lock exclusively, it keeps the lock, stops the server and exits. A new user waits for the lock until the old
  server is gone. In the foreground, the only user is the process at the other end of standard input.
* **Each run of a shared server has a new password.** If another program takes the port of a dead server and receives a
  client's password, that password is worthless.
* ``address.json`` exists only while its server responds.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import select
import socket
import sys
import time
from pathlib import Path

if not __package__:  # The script needs the package's folder, but neither its `__init__` nor its dependencies.
    sys.modules["agentbus"] = type(sys)("agentbus")
    sys.modules["agentbus"].__path__ = [os.path.normpath(os.path.join(__file__, "..", "..", ".."))]

from agentbus._concurrency._backoff import backoff_s
from agentbus._concurrency._daemon import DaemonChild, detach, handle_signals, inherited_lock, kill_lock_holder
from agentbus._concurrency._parent_death import parent_death_hook
from agentbus._support._disk_space import is_full
from agentbus._support._file_operations import (
    WINDOWS,
    is_file_at,
    open_file,
    open_locked,
    replace_file,
    unlock,
    when_closed,
)
from agentbus._support._file_operations import lock as lock_file

TYPE_CHECKING = False  # importing `typing` would double the start-up time
if TYPE_CHECKING:
    from typing import TypedDict

    class Plan(TypedDict):
        """The guardian's instructions. Port 0 means any free port, and an empty password is generated for each run."""

        binary: str
        foreground: bool
        host: str
        port: int
        user: str
        password: str
else:
    Plan = dict

GUARDIAN_LOCK, USERS_LOCK, SERVER_LOCK = "guardian.lock", "users.lock", "server.lock"
CONFIG, RUN_CONFIG, ADDRESS, FAILURE = "server.conf", "run.conf", "address.json", "failure.txt"
LOG, OLD_LOG, OUTPUT, GUARDIAN_LOG = "server.log", "server.log.old", "server.out", "guardian.log"

GRACE_S = 1.0
"""Seconds for which a shared server stays up after its last user has left, so that the next user can reuse it."""
POLL_S, START_POLL_S = 0.25, 0.01
START_S = 120.0
"""The guardian gives up if the server takes longer than this to open its store. Users have their own deadlines."""
STOP_S = 3.0
ORPHAN_S = 5.0
MAX_FAILED_STARTS = 3
SETTLED_S = 5.0
"""A server that ran at least this long is restarted at once. Otherwise it is restarted with exponential backoff."""
TAIL_BYTES = 2000
PORTS = range(15_000, 32_000)
"""Ports below the kernel's ephemeral range.

No outgoing connection takes such a port while the server is down, and a reconnecting client cannot connect to itself.
"""


def write_private(path: str, text: str) -> None:
    """Atomically replace a file with one that only its owner can read."""
    replace_file(path, text.encode(), sync=False)


def log_tail(folder: str) -> str:
    """Return the end of the server's output, or of its log if there is no output. The password is masked."""
    text = file_tail(os.path.join(folder, OUTPUT)) or file_tail(os.path.join(folder, LOG))
    with contextlib.suppress(OSError, ValueError, KeyError):
        with open(os.path.join(folder, RUN_CONFIG), encoding="utf-8") as file:
            password = str(json.load(file)["authorization"]["password"])
        text = text.replace(password, "***")
    return text


def file_tail(path: str | os.PathLike[str]) -> str:
    """Return the end of a log file, or an empty string if the file cannot be read."""
    try:
        with open(path, "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - TAIL_BYTES))
            return file.read().decode("utf-8", "replace").strip()
    except OSError:
        return ""


def try_lock(path: str) -> int | None:
    """Return a descriptor that holds an exclusive lock on the file, or None if another process holds the lock."""
    return open_locked(path, for_child=True)


def free_port(host: str, preferred: int) -> int:
    """Return `preferred` if it is free and not 0, and otherwise another free port."""
    draws = (PORTS[int.from_bytes(os.urandom(4), "big") % len(PORTS)] for _ in range(64))
    for port in filter(None, (preferred, *draws)):
        with contextlib.suppress(OSError):
            listen_once(host, port)
            return port
    return listen_once(host, 0)


def listen_once(host: str, port: int) -> int:
    """Listen briefly, and return the port. Raises the `OSError` that a server would get."""
    family, _, _, _, where = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    with socket.socket(family, socket.SOCK_STREAM) as listener:
        if not WINDOWS:  # There, this option would allow a port that is in use.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(where)
        listener.listen(1)
        return int(listener.getsockname()[1])


def reachable(host: str) -> str:
    """Return the address at which this machine can reach a server that listens on `host`."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)


class GuardianError(Exception):
    """The guardian cannot keep the server running. The message is shown to the user."""


class Guardian:
    """Keeps one nats-server running in the current folder as long as it has users."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._port = plan["port"] or last_port()
        self._server: DaemonChild | None = None
        self._name = self._user = self._password = ""
        self._ready = False
        self._started_at = self._start_after = 0.0
        self._orphan_since = self._alone_since = 0.0
        self._failures = 0
        self._is_disk_full = False
        self._users = open_file(USERS_LOCK, os.O_RDWR | os.O_CREAT)
        self._stopping = False

    def run(self) -> None:
        """Run until the server has no users, or cannot be started."""
        signals = handle_signals(self._request_stop)
        try:
            while not self._stopping and not self._abandoned():
                self._step(time.monotonic())
                self._wait(signals, POLL_S if self._ready else START_POLL_S)
        finally:
            self._stop()

    def _request_stop(self) -> None:
        self._stopping = True

    def _wait(self, signals: socket.socket, seconds: float) -> None:
        watched = [signals.fileno(), *([0] if self._plan["foreground"] else [])]
        readable, _, _ = select.select(watched, [], [], seconds)
        if signals.fileno() in readable:
            signals.recv(4096)
        if 0 in readable and not os.read(0, 4096):
            self._stopping = True

    def _abandoned(self) -> bool:
        """Whether the server has had no users for `GRACE_S`. If so, ``users.lock`` stays locked against new users."""
        if self._plan["foreground"]:
            return False
        if not is_file_at(self._users, USERS_LOCK):  # the folder was removed
            return True
        if not lock_file(self._users):
            self._alone_since = 0.0
            return False
        now = time.monotonic()
        self._alone_since = self._alone_since or now
        if now - self._alone_since >= GRACE_S:
            return True
        unlock(self._users)
        return False

    def _step(self, now: float) -> None:
        if self._server is None:
            if now >= self._start_after:
                self._start(now)
        elif self._server.reap():
            self._ended(now)
        elif not self._ready:
            if self._answers():
                self._publish(self._server.pid)
            elif now - self._started_at > START_S:
                raise GuardianError(f"nats-server did not listen within {START_S:.0f} s")
        elif self._has_space_again():
            self._stop()  # The next step starts the server again.
        elif now - self._started_at > SETTLED_S:
            self._failures = 0

    def _has_space_again(self) -> bool:
        """After a failed write, nats-server stores nothing until a restart. A foreground server's owner restarts it."""
        was_full = self._is_disk_full
        self._is_disk_full = not self._plan["foreground"] and is_full(Path(), was_full=was_full)
        return was_full and not self._is_disk_full

    def _start(self, now: float) -> None:
        lock = try_lock(SERVER_LOCK)
        if lock is None:
            self._reap_orphan(now)
            return
        self._orphan_since = 0.0
        plan = self._plan
        if plan["port"]:
            self._check_port(plan["host"], plan["port"])
        else:
            self._port = free_port(plan["host"], self._port)
        self._name = f"agentbus-{os.urandom(6).hex()}"
        self._user = plan["user"] or "agentbus"
        self._password = plan["password"] or os.urandom(24).hex()
        login = {"user": self._user, "password": self._password, "timeout": 5}
        run = {"host": plan["host"], "port": self._port, "server_name": self._name, "authorization": login}
        write_private(RUN_CONFIG, json.dumps(run, ensure_ascii=False))
        self._started_at = now
        self._server = _start_server(plan["binary"], lock)
        os.close(lock)

    def _reap_orphan(self, now: float) -> None:
        """Kill the server of a dead guardian. The held lock proves that the process id still belongs to that server."""
        self._orphan_since = self._orphan_since or now
        if now - self._orphan_since > ORPHAN_S:
            raise GuardianError(
                f"an earlier nats-server still holds {os.path.abspath(SERVER_LOCK)} and can't be stopped"
            )
        kill_lock_holder(SERVER_LOCK)

    def _check_port(self, host: str, port: int) -> None:
        try:
            listen_once(host, port)
        except OSError as error:
            taken = error.errno == errno.EADDRINUSE
            remedy = "stop the program that uses it, or choose another port" if taken else "choose another host or port"
            raise GuardianError(f"can't listen on port {port} of {host} ({error.strerror}): {remedy}") from error

    def _ended(self, now: float) -> None:
        was_ready, age = self._ready, now - self._started_at
        self._server = None
        self._withdraw()
        if self._plan["foreground"]:
            raise GuardianError(
                "nats-server ended by itself" if was_ready else "nats-server ended instead of listening"
            )
        self._failures += 1
        if not was_ready:
            self._port = 0  # another program may have taken the port meanwhile
            if self._failures >= MAX_FAILED_STARTS:
                raise GuardianError(f"nats-server ended instead of listening, {self._failures} times")
        settled = was_ready and age > SETTLED_S
        self._start_after = now + (0.0 if settled else backoff_s(self._failures - 1, 0.05, 2.0))

    def _answers(self) -> bool:
        """Whether the server on the port reports the name that this guardian gave it."""
        try:
            with socket.create_connection((reachable(self._plan["host"]), self._port), timeout=0.5) as link:
                greeting = b""
                while not greeting.endswith(b"\n") and len(greeting) < 65_536:
                    more = link.recv(4096)
                    if not more:
                        return False
                    greeting += more
        except OSError:
            return False
        return greeting.startswith(b"INFO ") and f'"{self._name}"'.encode() in greeting

    def _publish(self, pid: int) -> None:
        address: dict[str, str | int] = {"host": reachable(self._plan["host"]), "port": self._port}
        address |= {"user": self._user, "password": self._password, "server_name": self._name}
        address |= {"server_pid": pid, "guardian_pid": os.getpid(), "machine": socket.gethostname()}
        write_private(ADDRESS, json.dumps(address))
        self._ready = True

    def _withdraw(self) -> None:
        self._ready = False
        with contextlib.suppress(FileNotFoundError):
            when_closed(os.unlink, ADDRESS)

    def _stop(self) -> None:
        self._withdraw()
        if self._server is None:
            return
        self._server.stop()
        give_up = time.monotonic() + STOP_S
        while not self._server.reap():
            if time.monotonic() > give_up:
                self._server.stop(kill=True)
            time.sleep(0.01)
        self._server = None


def last_port() -> int:
    """Return the port of a server that crashed, because clients still try it, or 0 if there was no such server.

    This also removes the stale address file and rotates the log.
    """
    with contextlib.suppress(FileNotFoundError, PermissionError):  # Windows refuses while the log is being read.
        os.replace(LOG, OLD_LOG)
    try:
        with open(ADDRESS, encoding="utf-8") as file:
            port = int(json.load(file)["port"])
        when_closed(os.unlink, ADDRESS)
    except OSError, ValueError, KeyError:
        return 0
    return port


def launch(binary: str, lock: int) -> int:
    """Start nats-server with a lock that it holds until it exits, and return its process id."""
    return _start_server(binary, lock).pid


def _start_server(binary: str, lock: int) -> DaemonChild:
    with open(OUTPUT, "wb", opener=open_file) as output:
        return DaemonChild([binary, "-c", os.path.abspath(CONFIG)], output.fileno(), lock)


def die_with_parent(parent: int) -> None:
    """Make the kernel kill this process when its parent dies. This works only on Linux."""
    parent_death_hook(parent)()


def main(folder: str, lock: int) -> None:
    """Run a guardian, detached unless its plan says otherwise. `lock` is the descriptor of ``guardian.lock``."""
    os.chdir(folder)
    os.umask(0o077)
    os.set_inheritable(lock, False)
    plan: Plan = json.loads(sys.stdin.buffer.readline())
    guardian = Guardian(plan)
    if not plan["foreground"]:
        detach()  # any stale address file has been removed by now
    try:
        guardian.run()
    except GuardianError as reason:
        tail = log_tail(".")
        write_private(FAILURE, f"{reason}\n{tail}" if tail else str(reason))
    except BaseException as error:
        write_private(FAILURE, f"its guardian failed: {type(error).__name__}: {error}")
        raise


if __name__ == "__main__":
    main(sys.argv[1], inherited_lock(int(sys.argv[2])))

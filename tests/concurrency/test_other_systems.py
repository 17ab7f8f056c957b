"""macOS and Windows, imitated by hiding what their Python lacks. `make interop-windows` runs Python for Windows."""

from __future__ import annotations

import errno
import fcntl
import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from agentbus import Node
from agentbus._concurrency import _parent_death
from agentbus._support._file_operations import open_locked, replace_file
from agentbus.cli._user_module_imports import module_of
from agentbus.content.store._segments import sync_folder
from agentbus.errors import ConfigurationError
from agentbus.ledger import Ed25519, Folder, Kind, Ledger, Record
from agentbus.runtime._run_entry_point import on_best_loop
from agentbus.security._nkeys import read_private
from agentbus.storage._backup._file import atomic_file
from agentbus.testing import VirtualTimeLoop
from agentbus.transports.embedded._config import ServerOptions, render
from agentbus.transports.embedded._guardian_launcher import find_server
from tests.docs.test_tutorial import wait_for

MACOS = "import asyncio, subprocess, sys; sys.platform = 'darwin'\n"
F_FULLFSYNC = 51


@pytest.fixture
def flushed(monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """The inodes for which F_FULLFSYNC was requested."""
    inodes: set[int] = set()

    def control(descriptor: int, command: int) -> None:
        assert command == F_FULLFSYNC
        inodes.add(os.fstat(descriptor).st_ino)

    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    return inodes


async def test_macos_flushes_the_drive_for_an_audit_record(tmp_path: Path, flushed: set[int]) -> None:
    ledger = Ledger(Folder(tmp_path), Ed25519("example.org/log"), witnesses={})
    async with Node("memory://", agents=[ledger]):
        flushed.clear()
        await ledger.append(Record(at_us=0, kind=Kind.DECIDED, agent="a", type="rule"), b"yes")
        assert flushed


def test_macos_flushes_the_drive_for_secrets_backups_and_content(tmp_path: Path, flushed: set[int]) -> None:
    replace_file(tmp_path / "secret", b"1")
    with atomic_file(tmp_path / "backup") as file:
        file.write(b"2")
    (tmp_path / "store").mkdir()
    sync_folder(tmp_path / "store")
    assert flushed == {path.stat().st_ino for path in (tmp_path, *tmp_path.iterdir())}


@pytest.mark.usefixtures("flushed")
def test_macos_falls_back_to_fsync_only_without_support(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [errno.ENOTSUP, errno.EIO]

    def control(*_: int) -> None:
        raise OSError(errors.pop(0), "refused")

    monkeypatch.setattr(fcntl, "fcntl", control)
    replace_file(tmp_path / "file", b"old")
    with pytest.raises(OSError, match="refused"):
        replace_file(tmp_path / "file", b"new")
    assert (tmp_path / "file").read_bytes() == b"old"


def test_macos_kills_the_process_group_of_a_killed_parents_child() -> None:
    program = """
from agentbus._concurrency._process import ChildProcess
ChildProcess.start(["sh", "-c", "sleep 120 & echo; wait"], stop_s=1)
print(flush=True)
input()
"""
    with subprocess.Popen(
        [sys.executable, "-c", MACOS + program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as parent:
        assert parent.stdout.read(2) == b"\n\n"
        parent.kill()
        assert parent.communicate(timeout=60)[0] == b""  # The pipe closes when the grandchild has exited too.


def test_macos_does_not_kill_a_released_process_id(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_parent_death, "_has_death_signal", lambda: False)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as child:
        _parent_death.kill_with_parent(child.pid)()
    assert child.returncode == 0


@pytest.mark.slow
def test_macos_kills_the_embedded_server_with_its_guardian(tmp_path: Path) -> None:
    (tmp_path / "server.conf").write_text(render(ServerOptions(), tmp_path))
    plan = {
        "binary": str(find_server()),
        "foreground": True,
        "host": "127.0.0.1",
        "port": 0,
        "user": "",
        "password": "",
    }
    program = f"from agentbus.transports.embedded._server_guardian import main\n{MACOS}main(sys.argv[1], 1)"
    with subprocess.Popen([sys.executable, "-c", program, tmp_path], stdin=subprocess.PIPE, bufsize=0) as guardian:
        guardian.stdin.write(json.dumps(plan).encode() + b"\n")
        wait_for((tmp_path / "address.json").exists)
        assert open_locked(tmp_path / "server.lock") is None
        guardian.kill()
    wait_for(lambda: (lock := open_locked(tmp_path / "server.lock")) is not None and os.close(lock) is None)


def test_macos_gets_more_than_256_open_files() -> None:
    program = """
import os, resource
from agentbus._concurrency._platform import raise_open_file_limit
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 1000))
raise_open_file_limit()
print(len([os.dup(1) for _ in range(900)]))
"""
    assert subprocess.check_output([sys.executable, "-c", MACOS + program]) == b"900\n"


def run_without_unix(code: str) -> tuple[int, str]:
    """Return the exit status and the errors of a program that lacks the functions and modules of Unix."""
    preamble = """
import asyncio, concurrent.futures.thread, os, random, signal, sys
del os.fork, os.register_at_fork, os.getuid, os.geteuid, signal.SIGKILL, signal.SIGHUP, signal.pthread_sigmask
sys.modules.update(fcntl=None, resource=None, termios=None)
"""
    done = subprocess.run([sys.executable, "-c", preamble + code], capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


@pytest.mark.slow
def test_packages_are_imported_without_the_functions_of_unix() -> None:
    program = """
from agentbus import Node
from agentbus.testing import Cluster
import agentbus.cli._supervisor._worker_pool
"""
    assert run_without_unix(program) == (0, "")


def test_virtual_timers_are_exact_with_the_coarse_clock_of_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    coarse, times = time.get_clock_info("monotonic"), []
    coarse.resolution = 1 / 64
    monkeypatch.setattr(time, "get_clock_info", lambda _: coarse)
    loop = VirtualTimeLoop(limit_s=10)
    for when in (0.001, 0.002):
        loop.call_at(when, lambda: times.append(loop.time()))
    loop.call_at(1, loop.stop)
    loop.run_forever()
    loop.close()
    assert times == [0.001, 0.002]


def test_a_missing_uvloop_stays_out_of_tracebacks(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        raise LookupError

    monkeypatch.setitem(sys.modules, "uvloop", None)
    with ThreadPoolExecutor() as thread:
        error = thread.submit(on_best_loop, work()).exception()
    assert (type(error), error.__context__) == (LookupError, None)


@pytest.mark.slow
def test_a_second_ctrl_c_ends_a_process_only_if_its_loop_is_blocked() -> None:
    program = """
import asyncio, signal
from agentbus.runtime import _shutdown_signals

async def main():
    _shutdown_signals.BLOCKED_S = 0
    _shutdown_signals.on_signal(lambda: print("stop", flush=True))
    for _ in range(2):
        signal.raise_signal(signal.SIGINT)
        await asyncio.sleep(0)
    for _ in range(1000):
        signal.raise_signal(signal.SIGINT)

asyncio.run(main())
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (130, b"stop\nstop\n")


@pytest.mark.slow
def test_positioned_and_synced_writes_of_unix_stay_in_the_modules_that_may_use_them() -> None:
    package = Path(_parent_death.__file__).parents[1]
    calls = re.compile(rb"\bos\.(pread|pwrite|fsync|fdatasync|fchmod|statvfs|killpg|getuid)\(")
    users = {file.relative_to(package).parts[0] for file in package.rglob("*.py") if calls.search(file.read_bytes())}
    assert users <= {"_concurrency", "_support", "content"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_secrets_are_read_as_windows_saves_them(tmp_path: Path, encoding: str) -> None:
    replace_file(tmp_path / "token", "secret\r\n".encode(encoding), sync=False)
    assert read_private(tmp_path / "token") == "secret\n"


def test_a_secret_in_another_encoding_is_refused(tmp_path: Path) -> None:
    replace_file(tmp_path / "token", "secret\r\n".encode("utf-16"), sync=False)
    with pytest.raises(ConfigurationError, match="save it as UTF-8"):
        read_private(tmp_path / "token")


def test_module_names_are_suggested_for_completed_paths() -> None:
    assert {module_of(path) for path in (r".\app\lib.py", "./app/lib.py", f"{Path.cwd()}/app/lib.py")} == {"app.lib"}

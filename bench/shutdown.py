"""Measure how long each program that starts nats-server takes to end if the server ignores SIGTERM.

The real server runs behind a wrapper that passes on no signal. The time runs from the signal until the program and all
its descendants have ended. Two commands end without a signal, and their time runs from the start of their first server.
The cases run concurrently, because they mostly wait. This benchmark needs Linux.

No case may leave a process behind. ``agentbus server FILE`` takes longest, because its server gets 20 s to stop.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from agentbus._concurrency._process import ChildProcess
from agentbus.cli.commands._site._plain_folder import PlainSiteFolder
from agentbus.security.realm import Layout, create
from agentbus.testing._nats_cluster import free_ports
from agentbus.transports.embedded._guardian_launcher import find_server
from agentbus.transports.embedded._server_launcher import launch_server
from bench._harness.checkout import extract

ROOT = Path(__file__).parents[1]
REQUIRED_S, GIVE_UP_S, RUN_S = 25.0, 40.0, 8.0
WRAPPER = """#!{python} -IS
import ctypes, os, signal, subprocess, sys
command = [{binary!r}, *sys.argv[1:]]
if "--version" in command:
    os.execv(command[0], command)
signal.signal(signal.SIGTERM, signal.SIG_IGN)
open(__file__ + ".started", "w").close()
if {hangs}:
    signal.pause()
die_with_wrapper = lambda: ctypes.CDLL(None).prctl(1, signal.SIGKILL)
sys.exit(subprocess.call(command, start_new_session=True, preexec_fn=die_with_wrapper))
"""
LIBRARY = """
import asyncio, pathlib, signal, time
from agentbus import Node
from agentbus.security.realm import RealmFolder, serve_realm
from agentbus.testing import Cluster

async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    try:
        async with {}:
            await asyncio.Event().wait()
    except asyncio.CancelledError:
        pass

asyncio.run(main())
"""
MIGRATION, SITE = "agentbus realm change realm --cluster 3", "agentbus site add shops north"
CASES = (
    "agentbus server realm/127.0.0.1.server",
    MIGRATION,
    SITE,
    "agentbus server --port 0",
    "agentbus server --secure --port 0",
    "agentbus run agentbus.membership:Membership",
    "agentbus demo --detectors 1",
    "agentbus demo --detectors 1 --secure",
    "agentbus demo heal",
    "agentbus demo learn",
    "agentbus demo team",
    "Node()",
    "Cluster(3)",
    "serve_realm(RealmFolder(pathlib.Path('realm')), now_s=int(time.time()))",
)


def processes_in(folder: Path) -> set[int]:
    """Return the processes whose working directory is in a case's temporary folder."""
    found: set[int] = set()
    for link in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (link / "cwd").readlink().is_relative_to(folder):
                found.add(int(link.name))
    return found


def kill_leftovers(folder: Path) -> None:
    for pid in processes_in(folder):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


async def seconds_until(condition: Callable[[], bool]) -> float:
    began_s = time.monotonic()
    while not condition() and time.monotonic() - began_s < GIVE_UP_S:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    return time.monotonic() - began_s


def start(case: str, source: Path, folder: Path, *, hangs: bool) -> ChildProcess:
    """Start a case with the package in `source`."""
    wrapper = folder / "wrapper"
    wrapper.write_text(WRAPPER.format(python=sys.executable, binary=str(find_server()), hangs=hangs))
    wrapper.chmod(0o700)
    now_s, ports = int(time.time()), free_ports(1)
    realm = create(folder / "realm", Layout(realm="bench"), now_s=now_s, ports=ports)
    (realm.server() / "jetstream").mkdir(exist_ok=True)  # Without data, a migration starts no server.
    environment = {"HOME": folder, "TMPDIR": folder, "PYTHONPATH": source, "AGENTBUS_NATS_SERVER": wrapper}
    words = ["-m", *shlex.split(case)] if case.startswith("agentbus") else ["-c", LIBRARY.format(case)]
    with (folder / "log").open("wb") as log:
        return ChildProcess.start(
            [sys.executable, *words], stop_s=0, cwd=folder, env=environment, stdout=log, stderr=log
        )


async def measure(case: str, source: Path, how: str, starting: asyncio.Semaphore) -> tuple[bool, str]:
    """Return whether a case has met the requirement, and its cell of the table."""
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        stack.callback(kill_leftovers, folder)
        hubs: set[int] = set()
        async with starting:
            if case == SITE:
                port, uplink = free_ports(2)
                site = PlainSiteFolder.create(
                    folder / "shops", "bench", f"127.0.0.1:{uplink}", listen="127.0.0.1", port=port
                )
                hub = launch_server(find_server(), site.servers[0], "server.conf", "out", stop_s=5)
                hubs.add((await stack.enter_async_context(hub)).pid)
            program = await stack.enter_async_context(start(case, source, folder, hangs=how == "start"))
            if await seconds_until((folder / "wrapper.started").exists) >= GIVE_UP_S:
                return False, f"started no server: {(folder / 'log').read_text()[-300:]!r}"
        if how != "stop" or case not in (MIGRATION, SITE):
            await asyncio.sleep(0 if how == "start" else 1 if "demo" in case else RUN_S)
            if not program.running:
                return False, f"ended before the signal: {(folder / 'log').read_text()[-300:]!r}"
            os.kill(program.pid, signal.SIGKILL if how == "kill" else signal.SIGTERM)
        took_s = await seconds_until(lambda: not program.running and processes_in(folder) <= hubs)
        if left := processes_in(folder) - hubs:
            return False, f"{len(left)} processes after {GIVE_UP_S:g} s"
        return took_s <= REQUIRED_S, f"{took_s:.1f} s, status {await program.wait()}"


async def compare(sources: dict[str, Path], how: str) -> bool:
    """Print the table, and return whether the first source has met the requirement in every case."""
    starting = asyncio.Semaphore(2)
    rows = await asyncio.gather(
        *(asyncio.gather(*(measure(case, source, how, starting) for source in sources.values())) for case in CASES)
    )
    print(f"{'':<46}", *(f"{name:<26}" for name in sources))
    for case, row in zip(CASES, rows, strict=True):
        print(f"{case.partition('(')[0]:<46}", *(f"{cell:<26}" for _, cell in row))
    return all(row[0][0] for row in rows)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--reference", metavar="VERSION", help="also measure this version")
    parser.add_argument(
        "--how",
        choices=("stop", "kill", "start"),
        default="stop",
        help="send SIGTERM (default), SIGKILL, or SIGTERM while the server hangs in its start",
    )
    arguments, sources = parser.parse_args(), {"this version": ROOT}
    with tempfile.TemporaryDirectory() as folder:
        if arguments.reference:
            extract(arguments.reference, Path(folder))
            sources[arguments.reference] = Path(folder)
        return 0 if asyncio.run(compare(sources, arguments.how)) else 1


if __name__ == "__main__":
    sys.exit(main())

"""Damage the store of one of three servers, restart that server, make it the leader, and read everything back.

The servers run on loopback with ``agentbus server FILE``, so this benchmark does not need root. The exit status is 1 if
a target is missed.

The log and a bucket each hold 500 messages of 20 kB. The server becomes the leader when its replica is complete. Times
are measured from the restart, and their target is 120 s.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from base64 import b64decode
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from itertools import product
from pathlib import Path

from agentbus._concurrency._process import ChildProcess
from agentbus._concurrency._retry import retry
from agentbus._concurrency._tasks import background
from agentbus.errors import AgentBusError, StorageFailed
from agentbus.security.realm import Layout, create
from agentbus.security.realm._restore_access import streams_connection
from agentbus.transports.embedded._server_guardian import free_port
from agentbus.transports.nats._snapshots import call, request
from agentbus.transports.nats._transport import NatsTransport
from harness.damaged_stores import (
    blocks_of,
    flipped_bit,
    lost_file,
    lost_records,
    lost_tail,
    until_complete,
    zeroed_block,
)

from .figures import Figure, show

STREAMS = {"log": ("agentbus_prod_log", "prod.log.order"), "bucket": ("KV_prod_checkpoints", "$KV.prod_checkpoints.a")}
"""The name of each stream, and the start of its subjects."""
MESSAGES, BODY = 500, b"x" * 20_000
"""With 10 MB, the Raft log no longer holds the first messages."""
TARGET_S = 120.0
VICTIM = 3


FAULTS: dict[str, Callable[[list[Path]], None]] = {
    fault.__name__: fault for fault in (flipped_bit, zeroed_block, lost_tail, lost_records, lost_file)
}


class Servers:
    """Three servers, whose output is in the files 1.log to 3.log."""

    def __init__(self, folder: Path, stack: AsyncExitStack) -> None:
        ports = [free_port("127.0.0.1", 0) for _ in range(6)]
        layout = Layout(realm="prod")
        self.realm = create(folder / "prod", layout, now_s=int(time.time()), ports=ports, servers=3)
        self.processes: dict[int, ChildProcess] = {}
        self._folder, self._stack = folder, stack

    async def start(self, number: int) -> None:
        command = [
            sys.executable,
            "-m",
            "agentbus",
            "server",
            self.realm.folder / self.realm.state.machines[number - 1],
        ]
        with (self._folder / f"{number}.log").open("ab") as log:
            process = ChildProcess.start(command, stop_s=30, stdout=log, stderr=log)
        self.processes[number] = await self._stack.enter_async_context(process)

    def log(self, number: int) -> str:
        return (self._folder / f"{number}.log").read_text("utf-8", "replace")


async def fill(transport: NatsTransport, stream: str, prefix: str) -> None:
    await until_complete(transport, stream)
    for number in range(MESSAGES):
        await request(transport, f"{prefix}.{number}", BODY)


async def missing_as_leader(transport: NatsTransport, stream: str, prefix: str) -> int:
    """Make the victim the leader, which alone answers these reads, and count the messages that it cannot return."""
    name = f"prod-{VICTIM}"
    while (await call(transport, f"STREAM.INFO.{stream}"))["cluster"].get("leader") != name:
        await call(transport, f"STREAM.LEADER.STEPDOWN.{stream}", {"placement": {"preferred": name}})
        await asyncio.sleep(1)
    found = 0
    for number in range(MESSAGES):
        with suppress(StorageFailed):
            reply = await call(transport, f"STREAM.MSG.GET.{stream}", {"last_by_subj": f"{prefix}.{number}"})
            found += b64decode(reply["message"]["data"]) == BODY
    return MESSAGES - found


async def measure(servers: Servers, transport: NatsTransport, fault: str, kind: str, *, kill: bool) -> list[Figure]:
    (stream, prefix), victim = STREAMS[kind], servers.processes[VICTIM]
    (victim.kill if kill else victim.terminate)()
    await victim.wait()
    await asyncio.sleep(0.5)  # A killed server's child exits a moment later.
    data, earlier = servers.realm.server(VICTIM), len(servers.log(VICTIM))
    FAULTS[fault](blocks_of(data, stream))
    await servers.start(VICTIM)
    began_s, seen_s = time.monotonic(), dict[str, float]()
    async with background(until_complete(transport, stream), "comparison") as complete:
        while not complete.done():
            log = servers.log(VICTIM)[earlier:]
            for text in ("Server is ready", "damaged", "was set aside", "nats-server exited"):
                if text in log:
                    seen_s.setdefault(text, time.monotonic() - began_s)
            await asyncio.wait([complete], timeout=0.05)
    repaired_s = time.monotonic() - began_s
    withdrawn_s = min(seen_s.get(text, repaired_s) for text in ("was set aside", "nats-server exited"))
    # nats-server itself restores some lost tails from its Raft log. There is then nothing to report.
    reported = [Figure("until it is reported, s", seen_s["damaged"], at_most=TARGET_S)] if "damaged" in seen_s else []
    return [
        *reported,
        Figure("until the replica is complete, s", repaired_s, at_most=TARGET_S),
        Figure("the server ran with the damaged store, s", max(0, withdrawn_s - seen_s.get("Server is ready", 0))),
        Figure(f"missing of {MESSAGES} messages", await missing_as_leader(transport, stream, prefix), at_most=0),
    ]


async def run(faults: list[str], *, kill: bool) -> bool:
    folder, met = Path(tempfile.mkdtemp(prefix="agentbus-disk-faults-")), True
    print(f"The stores and the logs are in {folder}.")
    async with AsyncExitStack() as stack:
        servers = Servers(folder, stack)
        async with asyncio.timeout(2 * TARGET_S):
            for number in (1, 2, 3):
                await servers.start(number)
                while "Server is ready" not in servers.log(number):  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
            # Only a user of the streams' account may choose a leader.
            transport = await retry(
                lambda: stack.enter_async_context(streams_connection(servers.realm)), AgentBusError, 1.0
            )
            await asyncio.gather(*(fill(transport, *each) for each in STREAMS.values()))
        for fault, kind in product(faults, STREAMS):
            async with asyncio.timeout(2 * TARGET_S):
                await asyncio.gather(*(until_complete(transport, stream) for stream, _ in STREAMS.values()))
                figures = await measure(servers, transport, fault, kind, kill=kill)
            met &= show(f"{fault.replace('_', ' ')} in the {kind}", figures)
        alarms = sum(servers.log(number).count(text) for number in (1, 2) for text in ("damaged", "is incomplete"))
        return show("the two healthy servers", [Figure("reports of damage", alarms, at_most=0)]) and met


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.machines.disk_faults", description=__doc__)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=[*FAULTS], help="default: all")
    parser.add_argument("--kill", action="store_true", help="kill the server before each fault, instead of stopping it")
    options = parser.parse_args()
    return 0 if asyncio.run(run(options.faults, kill=options.kill)) else 1


if __name__ == "__main__":
    sys.exit(main())

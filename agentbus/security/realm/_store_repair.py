"""Notice that a machine's store has lost data, and let the server copy everything from the other servers.

nats-server does not repair a replica, but it does fill an empty store. A repair therefore renames the store. There is
no way to keep a running nats-server from leading a stream, so a damaged server stays stopped until a repair is safe.

Checksums reveal changed bytes before the server starts. A missing file, or a file that is cut off between two records,
shows only when the running server is compared with the other replicas. Each finding is written into the store, so that
a restart does not forget it, and so that it disappears together with the store.
"""

from __future__ import annotations

import asyncio
import os
import random
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from ..._concurrency._backoff import backoff_s
from ..._concurrency._retry import retry
from ..._concurrency._tasks import race
from ..._support._disk_space import ENOUGH_BYTES, free_bytes
from ..._support._file_operations import replace_file, sync_path
from ...errors import AgentBusError, NotConnected, StorageFailed, Unauthorized
from ...observability._grace_period import GracePeriod
from ...observability._loggers import get_logger
from ...transports.embedded._full_disk import POLL_S
from ...transports.embedded._log_relay import LogRelay
from ...transports.embedded._store_check import (
    LOSSES,
    STORE,
    BadBlock,
    find_bad_blocks,
    preserve_blocks,
    record_loss,
    stream_folders,
)
from ...transports.nats._quorum import responsive_servers
from ...transports.nats._replica_comparison import compare_replicas
from ...transports.nats._snapshots import request
from ...transports.nats._transport import NatsTransport
from ._last_copies import LastCopy, check_no_last_copy
from ._machine_files import MachineFile
from ._peer_replicas import (
    COMPARISON_S,
    check_replaceable,
    connect,
    has_majority,
    is_only_replica,
    other_urls,
    own_name,
)
from ._skipped_events import SKIPPED, StoredPositions, skipped_events, stored_positions

FINDING = f"{STORE}/damaged.txt"
RETRY_S, REPORT_S = 2.0, 30.0
SUSPICION_S = 15.0
"""Seconds for which a server with suspected damage tries a repair, before it starts with its own store."""
COMPARE_S, SCRUB_S = 300.0, 60.0
"""Seconds between two comparisons of a running server, and the minimum between two checks of its checksums."""
SCRUB_BYTES_PER_S = 5e6
"""The average rate at which a running server verifies a large store."""
_REMEDY = (
    "remove the cause. If another server is damaged too, see 'Repair' in the guide on failures. To start now, at "
    "the risk of missing data, restart with --allow-damaged"
)
_LAST_COPY_REMEDY = (
    "decide whether these messages are needed. If they were deleted on purpose, move the folder jetstream out of this "
    "server's data folder. Otherwise copy the stores of all servers, and see 'Repair' in the guide on failures"
)


class StoreRepair:
    """Checks and repairs the store in a data folder.

    Args:
        machine: Returns the current machine file.
        prepare: Writes the files that a new store needs.
        allow_damaged: Report bad blocks, but neither compare the replicas nor repair the store.
    """

    def __init__(
        self, data: Path, machine: Callable[[], MachineFile], prepare: Callable[[], None], *, allow_damaged: bool
    ) -> None:
        self._data, self._machine, self._prepare, self._allow_damaged = data, machine, prepare, allow_damaged
        self._finding = self._suspicion = ""
        self._suspected_s = -COMPARE_S
        self._tolerated: list[BadBlock] = []  # the bad blocks with which the server runs
        self._unconfirmed: set[Path] = set()  # the streams that still have to be compared
        self._uncompared = GracePeriod(COMPARE_S)
        self._inconclusive = 0  # the failed comparisons since all streams were last confirmed
        self._intact: dict[str, StoredPositions] = {}  # the positions at the last check of each kind without a finding
        self._log = get_logger("agentbus.machine")

    async def before_start(self, *, disk_was_full: bool) -> None:
        """Return when the stopped server may start, which can take any time."""
        blocks = await find_bad_blocks(self._data)
        replicated = [block for block in blocks if self._is_replicated(block.stream)]
        suspicion, self._suspicion = self._suspicion, ""
        if replicated and not disk_was_full:
            suspicion = f"the end of {replicated[0].path} is missing"
        with suppress(OSError):
            self._finding = (self._data / FINDING).read_text("utf-8", "replace")
        if corrupt := [str(block.path) for block in replicated if not block.torn]:
            self._record(f"bad records in {', '.join(corrupt)}")
        if self._finding:
            self._log.error("the store is damaged", finding=self._finding)
        if self._finding and not self._allow_damaged:
            await self._repair_when_safe()
            blocks = []
        elif suspicion and self._replicated_streams() and not self._allow_damaged:
            # A power failure can tear a block on every server, so they must not wait for one another.
            self._log.warning("the store may be damaged", finding=suspicion)
            try:
                await self._repair_if_possible()
                blocks = []
            except (AgentBusError, OSError) as error:
                self._log.warning("the store cannot be repaired now, so the server starts anyway", why=str(error))
        preserve_blocks(self._data, blocks)
        self._intact["checksums"] = stored_positions(self._data)
        self._intact.setdefault("comparison", self._intact["checksums"])
        self._tolerated, self._unconfirmed = blocks, self._replicated_streams()

    async def until_damaged(self, relay: LogRelay) -> None:
        """Return when the running server must stop."""
        comparisons = [] if self._allow_damaged else [self._until_incomplete()]
        await race(self._until_logged(relay), self._until_corrupt(), *comparisons, name="store check")

    def _is_replicated(self, stream: Path) -> bool:
        return bool(other_urls(self._machine())) and not (stream.parent.name == "streams" and is_only_replica(stream))

    def _replicated_streams(self) -> set[Path]:
        return set(filter(self._is_replicated, stream_folders(self._data)))

    def _record(self, finding: str) -> None:
        self._finding = finding
        with suppress(OSError):  # A broken disk may refuse the write.
            replace_file(self._data / FINDING, finding.encode())

    async def _repair_if_possible(self) -> None:
        try:
            await retry(
                self._repair,
                StorageFailed,
                RETRY_S,
                timeout_s=SUSPICION_S,
                only_if=lambda error: not isinstance(error, LastCopy),
            )
        except LastCopy:  # If the server started, it could drop these messages when it catches up with the leader.
            await self._repair_when_safe()

    async def _repair_when_safe(self) -> None:
        reported_s = -REPORT_S

        def report(error: Exception) -> None:
            nonlocal reported_s
            if time.monotonic() - reported_s >= REPORT_S:
                reported_s = time.monotonic()
                remedy = _LAST_COPY_REMEDY if isinstance(error, LastCopy) else _REMEDY
                self._log.error("the server keeps its damaged store and stays stopped", why=str(error), remedy=remedy)

        await retry(self._repair, (AgentBusError, OSError), lambda step: backoff_s(step, 1.0, 120.0), on_retry=report)

    async def _repair(self) -> None:
        """Set the store aside. Raises `AgentBusError` or `OSError` if that is not safe now."""
        store = (self._data / STORE).resolve()
        losses: list[str] = []
        if store.exists():  # The operator may have removed it meanwhile.
            needed = ENOUGH_BYTES + _size_of(store)
            if free_bytes(store) < needed:
                raise StorageFailed(f"the disk needs {(needed >> 20) + 1} MiB of free space for a second copy")
            await check_replaceable(self._machine(), stream_folders(self._data))
            async with connect(self._machine(), other_urls(self._machine())) as cluster:
                await check_no_last_copy(cluster, self._data, stream_folders(self._data))
                losses = await skipped_events(cluster, self._data, *self._intact.values())
            for loss in losses:
                self._log.error("durable handlers may have missed events", finding=loss)
            with suppress(OSError):  # A repair does not deliver the events that an earlier repair has listed.
                earlier = (self._data / LOSSES).read_text("utf-8", "replace").splitlines()
                losses += (line for line in earlier if line.startswith(SKIPPED))
            aside = store.rename(store.with_name(time.strftime("damaged-%Y%m%dT%H%M%SZ", time.gmtime())))
            sync_path(store.parent)
            self._log.warning(
                "the damaged store was set aside, and the server copies the data from the other servers",
                folder=str(aside),
                remedy="check the disk, and delete this folder when agentbus cluster reports no problem",
            )
        store.mkdir(mode=0o700)
        self._prepare()
        for loss in losses:
            record_loss(self._data, loss)
        self._intact.clear()
        self._finding, self._suspected_s = "", -COMPARE_S

    async def _until_logged(self, relay: LogRelay) -> None:
        """A broken replica stores nothing until a restart. An error that recurs must not cause constant restarts."""
        while not relay.damage or time.monotonic() < self._suspected_s + COMPARE_S:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        self._suspicion, self._suspected_s = relay.damage, time.monotonic()
        self._log.error("nats-server reports a damaged replica, and will be stopped", finding=relay.damage)

    async def _until_corrupt(self) -> None:
        """Nothing is recorded here, because a file can change while it is read. `before_start` checks again."""
        while True:
            size = await asyncio.to_thread(_size_of, self._data / STORE)
            await asyncio.sleep(max(SCRUB_S, size / SCRUB_BYTES_PER_S))
            positions = await asyncio.to_thread(stored_positions, self._data)
            for block in await find_bad_blocks(self._data):
                if block.torn or block in self._tolerated:
                    continue
                if self._is_replicated(block.stream) and not self._allow_damaged:
                    return
                preserve_blocks(self._data, [block])
                self._tolerated.append(block)
            self._intact["checksums"] = positions

    async def _until_incomplete(self) -> None:
        while True:
            due_s, passes = time.monotonic() + COMPARE_S, 0
            positions = await asyncio.to_thread(stored_positions, self._data)
            while self._unconfirmed and time.monotonic() < due_s:
                with suppress(AgentBusError):  # The other servers cannot be reached.
                    async with connect(self._machine(), other_urls(self._machine())) as transport:
                        await self._compare_unconfirmed(transport)
                if self._finding:
                    return
                await asyncio.sleep(backoff_s(passes, 0.5, 30.0))
                passes += 1
            if not self._unconfirmed:
                self._intact["comparison"] = positions
                self._inconclusive = 0
                self._uncompared.reset()
            await asyncio.sleep(COMPARE_S * random.uniform(0.8, 1.2))  # The servers should not compare at once.
            self._unconfirmed = self._replicated_streams()

    async def _compare_unconfirmed(self, transport: NatsTransport) -> None:
        """Compare one stream at a time, the largest first.

        A comparison creates many consumers, and fails mostly if the servers are overloaded. Without the pauses, the
        repeated attempts would keep them overloaded.
        """
        for stream in sorted(self._unconfirmed, key=_size_of, reverse=True):
            try:
                if not await self._is_ready(transport, stream):
                    continue
                began_s = time.monotonic()
                conclusive = await self._compare(transport, stream)
            except Unauthorized:
                self._log.warning("the replicas were not compared", remedy="run agentbus realm push DIR")
                self._unconfirmed.clear()
                return
            if self._finding:
                return
            if conclusive:
                self._unconfirmed.discard(stream)
                await asyncio.sleep(time.monotonic() - began_s)
            else:
                pause_s = backoff_s(self._inconclusive, COMPARISON_S, 2 * COMPARE_S)
                self._inconclusive += 1
                write = self._log.info if self._uncompared.tolerates() else self._log.warning
                write("a replica could not be compared", stream=stream.name, pause_s=pause_s)
                await asyncio.sleep(pause_s)

    async def _is_ready(self, transport: NatsTransport, stream: Path) -> bool:
        """Return whether a comparison is worth its cost now. A stream that was never written needs none."""
        try:
            info = await request(transport, f"$JS.API.STREAM.INFO.{stream.name}", b"", timeout_s=RETRY_S)
        except StorageFailed:
            return False
        own, leader = own_name(self._machine()), info.get("cluster", {}).get("leader")
        if leader and leader != own and not info["state"]["last_seq"]:
            self._unconfirmed.discard(stream)
            return False
        return bool(leader) and {own} < responsive_servers(info)

    async def _compare(self, transport: NatsTransport, stream: Path) -> bool:
        """Record any damage, and return whether the state of the own replica is known."""
        own = own_name(self._machine())
        try:
            comparison = await compare_replicas(transport, stream.name, timeout_s=COMPARISON_S)
        except StorageFailed, NotConnected:
            return False
        if own not in comparison.damaged:
            return own in comparison.complete
        finding = f"stream {stream.name} lacks {comparison.damaged[own]} messages that another server has"
        self._log.error("a replica is incomplete", finding=finding)
        # One replica that has kept deleted messages must not stop all the healthy servers.
        if has_majority(comparison, without=own) or any(block.stream == stream for block in self._tolerated):
            self._record(finding)
        return not comparison.unknown


def _size_of(store: Path) -> int:
    size = 0
    for folder, _, names in os.walk(store):
        for name in names:
            with suppress(OSError):  # A running server deletes files.
                size += Path(folder, name).stat().st_size
    return size

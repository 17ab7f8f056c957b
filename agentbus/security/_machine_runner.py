"""Run one machine of a realm from its file: nats-server and an enroller. Changes to the file apply to both."""

from __future__ import annotations

import asyncio
from asyncio import FIRST_COMPLETED
from collections.abc import Callable
from functools import partial
from pathlib import Path

from .._concurrency._tasks import background, cancel, cancel_and_wait, race, spawn
from ..errors import ConfigurationError
from ..observability._loggers import get_logger
from ..runtime._store_reporter import StoreReporter
from ..transports.embedded._full_disk import wait_if_full
from ..transports.embedded._store_check import LOSSES
from ._machine_enroller import run_enroller
from .realm._admission_config import DEMANDS
from .realm._machine_files import MachineFile
from .realm._machine_server import (
    UNPACKED,
    MachineServer,
    check_not_running,
    default_data_folder,
    locked_data_folder,
    newer_file,
    unpack,
)
from .realm._peer_replicas import connect, own_name
from .realm._record_files import file_stamp
from .realm._server_config import needs_restart
from .realm._store_repair import FINDING, StoreRepair

POLL_S = 1.0
"""Seconds between two checks whether the machine file has changed."""
ENROLLER_STOP_S = 3.0
"""Seconds for which a stopping server waits for its enroller. Together with lame-duck mode, this stays below 15 s."""
_READ_AT_START = (f"enroller/{DEMANDS}", "enroller/roles/enroller.nk", "machine.pem")
"""The enroller reads its other files whenever it needs them."""


class Machine:
    """One machine. Raises `ConfigurationError` if its file cannot be used.

    Args:
        path: The machine file.
        data: The data folder, or None for the default.
        enroller: Whether to run an enroller.
        valid_s: The validity of the identities that the enroller issues, in seconds.
        sync_interval: Replaces the setting in the machine file.
        allow_damaged: Whether to run the server even if its store is damaged.
    """

    def __init__(
        self,
        path: Path,
        data: Path | None,
        *,
        enroller: bool,
        valid_s: int,
        sync_interval: str | None = None,
        allow_damaged: bool = False,
    ) -> None:
        self._stamp = file_stamp(path)
        self.file = MachineFile.load(path)
        self.data = (data or default_data_folder(path, self.file)).absolute()
        self._path, self._has_enroller, self._valid_s = path, enroller, valid_s
        self._unpack = partial(unpack, folder=self.data, enroller=enroller, sync_interval=sync_interval)
        repair = StoreRepair(self.data, lambda: self.file, lambda: self._unpack(self.file), allow_damaged=allow_damaged)
        self._server = MachineServer(self.data, repair)
        self._enrolling: asyncio.Task[None] | None = None
        self._hurried = asyncio.Event()
        self._log = get_logger("agentbus.machine")

    async def run(self, started: Callable[[int], None]) -> None:
        """Run until cancelled. `started` gets nats-server's process id when the server first accepts connections.

        Raises:
            ConfigurationError: The data folder cannot be used.
            ServerFailed: nats-server cannot start.
        """
        with locked_data_folder(self.data):
            self.file = self._newest(self.file)
            await check_not_running(self.file)
            async with background(self._report_store(), "store reporter"):
                await self._serve(started)

    async def _report_store(self) -> None:
        """Report through any server of the realm, because the local server may be stopped."""
        realm = self.file.state.public.realm
        reporter = StoreReporter(self.data, own_name(self.file), realm, (LOSSES, FINDING), self._server.write_failed)
        await reporter.run(lambda: connect(self.file, list(self.file.state.server_urls.values())))

    async def _serve(self, started: Callable[[int], None]) -> None:
        first: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        await wait_if_full(self.data)
        self._unpack(self.file)
        server = self._server.run(lambda pid: None if first.done() else first.set_result(pid))
        serving = spawn(server, "nats-server", expected=Exception)
        try:
            while not (await asyncio.wait([first, serving], timeout=POLL_S, return_when=FIRST_COMPLETED))[0]:
                await self._follow_file()  # A repair may need new keys or addresses.
            if first.done():
                self._start_enroller()
                started(first.result())
            while not (await asyncio.wait([serving], timeout=POLL_S))[0]:
                await self._follow_file()
            serving.result()
        finally:
            cancel(self._enrolling)
            try:
                await race(self._wind_down(), self._hurried.wait(), name="machine stop")
            finally:
                await cancel_and_wait(serving, repeat_s=POLL_S)
                if self._enrolling:
                    await asyncio.wait([self._enrolling])  # A second cancellation would interrupt its cleanup.

    def hurry(self) -> None:
        """Let a cancelled `run` stop the server at once, without waiting for its clients."""
        self._hurried.set()

    async def _wind_down(self) -> None:
        """Let the enroller end while its server can store data. Then move the server's work to the other servers."""
        if self._enrolling:
            await asyncio.wait([self._enrolling], timeout=ENROLLER_STOP_S)
        await self._server.stop(self.file, restart=False)

    def _newest(self, given: MachineFile) -> MachineFile:
        if (used := newer_file(given, self.data)) is None:
            return given
        remedy = "copy the current file from the realm's folder"
        self._log.warning("the machine file is ignored, because it is older than the file in use", remedy=remedy)
        return used

    def _start_enroller(self) -> None:
        if self._has_enroller:
            folder = self.data / UNPACKED / "enroller"
            self._enrolling = spawn(run_enroller(folder, self.file.number, self._valid_s), "enroller")

    async def _follow_file(self) -> None:
        """Apply a changed file. A file that cannot be used, for example during a copy, changes nothing."""
        if (stamp := file_stamp(self._path)) == self._stamp:
            return
        self._stamp, running = stamp, self.file
        old = running.files
        try:
            changed = self._newest(MachineFile.load(self._path))
            if changed == self.file:
                return
            if changed.files["server.conf"] != old["server.conf"]:
                await self._server.check(changed.files["server.conf"])
            self._unpack(changed)
        except ConfigurationError as error:
            self._log.warning("the changed machine file was not applied", why=str(error))
            return
        self.file, new = changed, changed.files
        stops_enroller = any(old.get(name) != new.get(name) for name in _READ_AT_START)
        if any(old.get(name) != text for name, text in new.items() if "/" not in name):
            if needs_restart(running.settings, changed.settings):
                stops_enroller = True  # It uses only this server, which would wait for it to leave.
                await cancel_and_wait(self._enrolling)
                await self._server.stop(running, restart=True)
            else:
                self._server.reload()
        if self._enrolling and stops_enroller:
            await cancel_and_wait(self._enrolling)
            self._start_enroller()
        self._log.info("the changed machine file was applied", file=str(self._path))

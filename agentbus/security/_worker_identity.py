"""One identity for all worker processes. The parent renews the identity file, and the workers read it.

The parent connects only while a renewal is due. A node receives all replies to its identity's name, so a parent that
stayed connected would receive a copy of each reply to a worker.

If neither the file nor a copy of it can be written, each worker renews the identity in its own memory.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Self

from .._concurrency._backoff import backoff_s
from .._concurrency._tasks import cancel_and_wait, restarting, spawn
from ..agents._request_and_gather import Speaker
from ..errors import AgentBusError
from ..observability._loggers import get_logger
from ..runtime._node import Node
from ..runtime._node_tasks import fail_node
from ._credentials import Credentials
from ._enrolment_renewal import COME_BACK_S, LOOK_S, RenewalConfig
from ._expiry_warnings import Expiry
from ._identity_file import IdentityFile
from ._node_credential_rotation import Identity
from ._realm_keys import CurrentKeys

POLL_S = 0.25
"""Seconds between two checks for new credentials."""


class WorkerIdentity(Identity):
    """An identity that adopts the credentials in its file, and never writes them."""

    _polling: asyncio.Task[None] | None = None
    _renewed_elsewhere = True

    @classmethod
    def follow(cls, path: Path | str) -> Self:
        """Load an identity file. Raises as `Identity.load`."""
        file = IdentityFile(Path(path), Credentials.load(path))
        return cls(file.load(), path=Path(path), renewal=None if file.can_store() else RenewalConfig())

    def begin(self, speaker: Speaker) -> None:
        super().begin(speaker)
        self._polling = spawn(self._poll(), f"{self.node}: identity file", on_failure=partial(fail_node, speaker))

    async def end(self) -> None:
        await cancel_and_wait(self._polling)
        await super().end()

    def _keep(self, credentials: Credentials) -> None:
        self._go_on(credentials)

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            if (found := self.found()) is not None:
                try:
                    await self.take(found)
                except AgentBusError as error:
                    log = get_logger("agentbus.identity", node=self.node)
                    log.warning("the credentials in the identity file were not accepted", why=str(error))


class _ParentIdentity(Identity):
    """The identity for one renewal. All renewals share one `IdentityFile`, so that it warns only once."""

    def __init__(self, file: IdentityFile) -> None:
        super().__init__(file.load(), renewal=RenewalConfig())
        self._file = file
        self._trust(file.with_stored_keys(self._keys))

    def _expiries(self) -> list[Expiry]:
        return []  # The workers warn.


def has_expired(path: Path | str) -> bool:
    """Return whether the newest stored credentials of an identity file have expired."""
    with suppress(AgentBusError):
        return IdentityFile(Path(path), Credentials.load(path)).load().enrolled.expires_s <= time.time()
    return False


@asynccontextmanager
async def renewing(path: Path | str, url: str | None) -> AsyncGenerator[None]:
    """Keep an identity file renewed during the block. An expired identity is renewed before the block starts.

    Raises:
        Unauthorized, NotConnected: The identity has expired, and could not be renewed.
    """
    file = IdentityFile(Path(path), Credentials.load(path))
    if not file.can_store():
        file.warn_once(f"neither {path} nor a folder for a copy can be written", "memory")
        yield
        return
    identity = _ParentIdentity(file)
    if identity.credentials.enrolled.expires_s <= time.time():
        async with Node(url, identity=identity):  # Connecting renews the identity.
            pass
    task = spawn(restarting(partial(_renew_for_ever, file, url)), f"{identity.node}: renewal for workers")
    try:
        yield
    finally:
        await cancel_and_wait(task, repeat_s=1.0)


async def _renew_for_ever(file: IdentityFile, url: str | None) -> None:
    config, failures = RenewalConfig(), 0
    while True:
        try:
            held = file.load()
            issued_s, expires_s = held.enrolled.issued_s, held.enrolled.expires_s
            left_s = issued_s + (expires_s - issued_s) * (config.at - config.jitter) - time.time()
            # The workers store the keys that they receive, so the parent detects a rotation without a connection.
            if left_s > 0 and not file.with_stored_keys(CurrentKeys.of_credentials(held)).can_update(held):
                await asyncio.sleep(min(left_s, LOOK_S))  # Another program may replace the file meanwhile.
                continue
            identity = _ParentIdentity(file)
            async with Node(url, identity=identity) as node:  # The node's own renewal task does the work.
                while identity.credentials.enrolment == held.enrolment and not node.bus.closed:  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
            failures = 0
        except AgentBusError as error:
            get_logger("agentbus.identity").warning("identity not renewed", why=str(error), error=type(error).__name__)
            await asyncio.sleep(backoff_s(failures, config.retry_s, COME_BACK_S / 6))
            failures += 1

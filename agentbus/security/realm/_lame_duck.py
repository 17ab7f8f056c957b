"""Stops a cluster's server after its leader roles and its clients have moved to the other servers.

On SIGUSR2, nats-server enters lame-duck mode. The server closes its client port, gives up its leader roles, waits for a
second, and stops JetStream. It exits if it has no clients by then. Otherwise, it notifies the clients, waits for ten
seconds, and then spends up to another second on each client, even if all clients have left. This module therefore
terminates the server earlier.

A machine has no credentials for the system account, and the server has no monitoring port. The kernel's socket table
shows whether clients remain. On systems without that table, the server stays in lame-duck mode for the maximum time.
"""

from __future__ import annotations

import asyncio
import signal
from contextlib import suppress
from pathlib import Path

from ..._concurrency._process import ChildProcess
from ..._concurrency._tasks import race
from ...messaging._sites._site_server_config import split_address
from ...observability._loggers import get_logger
from .._credentials import RealmFile, trusting
from ._machine_files import MachineFile
from ._server_config import listens

LEADERS_S = 2.0
"""Seconds in which nats-server transfers its leader roles and notifies its clients."""
LEAVE_S = 11.0
"""The longest stay in lame-duck mode, in seconds. At about this time, nats-server starts to close connections."""
POLL_S = 0.25
PROBE_S = 2.0
_SOCKET_TABLES = Path("/proc/net")
_ESTABLISHED = "01"


async def leave_cluster(process: ChildProcess, machine: MachineFile) -> None:
    """Put a server into lame-duck mode, and make it exit when it is no longer needed or when this call is cancelled."""
    get_logger("agentbus.machine").info("the server is moving its clients and leader roles to the other servers")
    process.send_signal(signal.SIGUSR2)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                await race(_until_unused(process, machine), _until_alone(machine), name="lame-duck mode")
    finally:
        process.send_signal(signal.SIGINT)  # In lame-duck mode, the server ignores SIGTERM.


async def accepts_clients(realm: RealmFile, url: str) -> bool | None:
    """Return whether a server of the realm accepts connections at this URL, or None if nothing answers in time."""
    try:
        async with asyncio.timeout(PROBE_S):
            _, writer = await asyncio.open_connection(*split_address(url.removeprefix("tls://")), ssl=trusting(realm))
    except TimeoutError:
        return None
    except OSError:
        return False
    writer.transport.abort()
    return True


async def _until_unused(process: ChildProcess, machine: MachineFile) -> None:
    exited = process.wait()
    await asyncio.wait([exited], timeout=LEADERS_S)
    while process.running and await asyncio.to_thread(_may_have_clients, machine):
        await asyncio.wait([exited], timeout=POLL_S)


async def _until_alone(machine: MachineFile) -> None:
    """Return when the clients have no server to move to, for example because the whole cluster is stopping."""
    state = machine.state
    others = [url for number, url in state.server_urls.items() if number != machine.number]
    while True:
        answers = await asyncio.gather(*(accepts_clients(state.public, url) for url in others))
        if all(answer is False for answer in answers):
            return
        await asyncio.sleep(PROBE_S)


def _may_have_clients(machine: MachineFile) -> bool:
    try:
        _, port = listens(machine.settings)
        tables = [table.read_text() for table in _SOCKET_TABLES.glob("tcp*")]
    except OSError, ValueError, KeyError:  # An administrator may have rewritten the file in another syntax.
        return True
    sockets = (line.split() for table in tables for line in table.splitlines())
    return not tables or any(
        local.endswith(f":{port:04X}") and state == _ESTABLISHED for _, local, _, state, *_ in sockets
    )

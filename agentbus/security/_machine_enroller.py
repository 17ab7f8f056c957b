"""Run the enroller of a machine, with an identity that the enroller issues to itself.

The machine holds the signing key of the role ``enroller``. The enroller therefore needs no other enroller for its
identity, and that identity cannot expire while the machine is switched off.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

from .._concurrency._backoff import backoff_s
from .._concurrency._tasks import background
from ..errors import AgentBusError, Unauthorized
from ..observability._grace_period import GracePeriod
from ..observability._loggers import get_logger, traced
from ..runtime._node import Node
from ..transports.embedded._log_levels import STARTUP_S
from ._credentials import Credentials
from ._nkeys import KeyPair
from ._node_credential_rotation import Identity
from .enroller._enrolment_decisions import machine_node
from .enroller._model import ROLE
from .enroller._service import Enroller
from .enroller._shared_register import SharedRegister
from .realm._identity_issuer import VALID_S, Wanted, issue

CHECK_S = 1.0
"""Seconds between two checks whether the identity must be issued again."""
FIRST_PAUSE_S, MAX_PAUSE_S = 0.5, 10.0


class ServerRetired(Exception):
    """The realm no longer lists this machine's server."""


async def run_enroller(folder: Path, number: int, valid_s: int) -> None:
    """Run an enroller beside the machine's server until that server is retired. Restart it after each failure."""
    log, loop, failures = get_logger("agentbus.machine"), asyncio.get_running_loop(), 0
    forming = GracePeriod(STARTUP_S)
    started = asyncio.Event()  # A running enroller outlasts an outage, so its failure is never routine.
    while True:
        began_s = loop.time()
        try:
            await _run_once(folder, number, valid_s, started.set, own_server=failures < 2)
        except ServerRetired:
            remedy = "stop agentbus server on this machine, and delete its machine file and data folder"
            log.error("this server was retired, so its enroller has stopped", remedy=remedy)
            return
        except Unauthorized as error:
            remedy = "after an upgrade, run `agentbus realm push DIR` to update the permissions"
            log.warning("the enroller failed and will be restarted", why=str(error), remedy=remedy)
        except AgentBusError as error:
            write = log.info if error.retryable and not started.is_set() and forming.tolerates() else log.warning
            write("the enroller failed and will be restarted", why=str(error))
        except Exception as error:  # The server must keep running.
            log.error("the enroller failed and will be restarted", error=type(error).__name__, **traced(error))
        failures = 0 if loop.time() - began_s > 6 * MAX_PAUSE_S else failures + 1
        await asyncio.sleep(backoff_s(failures, FIRST_PAUSE_S, MAX_PAUSE_S))


async def _run_once(folder: Path, number: int, valid_s: int, started: Callable[[], None], *, own_server: bool) -> None:
    """Without `own_server`, use any server, because a machine behind NAT may not reach its own public address."""
    enroller, pair = Enroller(folder, valid_s=valid_s), KeyPair.create()
    storage = enroller._storage  # pyright: ignore[reportPrivateUsage]
    identity = Identity(_issued(storage, pair, number))
    url = storage.state.public.urls[number - 1] if own_server else None
    async with (
        Node(url, identity=identity, agents={ROLE: enroller}) as node,
        background(node.run(), "enroller node", expected=Exception) as running,
    ):
        started()
        while not (await asyncio.wait([running], timeout=CHECK_S))[0]:
            held = identity.credentials
            # The guard must learn of new signing keys, or it would reject the requests of their nodes.
            if held.realm != storage.state.public or not 0 <= time.time() - held.enrolled.issued_s < VALID_S / 2:
                await identity.take(_issued(storage, pair, number))
        running.result()


def _issued(storage: SharedRegister, pair: KeyPair, number: int) -> Credentials:
    realm = storage.snapshot().public
    if "" in realm.urls[number - 1 : number]:
        raise ServerRetired
    wanted = Wanted(key=pair.key, node=machine_node(number), role=ROLE, names=(ROLE,))
    issued = issue(wanted, storage.signing_key(ROLE), realm, int(time.time()))
    return Credentials(pair=pair, jwt=issued.jwt, enrolment=issued.enrolment, realm=realm)

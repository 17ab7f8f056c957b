"""Reserve the agent names of a node that is enrolled for ``*``, so that no other node can take one as its node name.

The register does not know the agents of such a node, so the node reports each name before it starts the agent. A node
must also start without an enroller, and then reports its names in the background. It repeats them regularly, because
a restore can drop them from the register.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from dataclasses import replace

from .._concurrency._backoff import backoff_s
from .._concurrency._tasks import cancel_and_wait, restarting, spawn
from ..agents._request_and_gather import Speaker
from ..errors import AgentBusError, Conflict, Refused, Unauthorized
from ..observability._loggers import get_logger
from ._credentials import Credentials
from .enroller._codec import EnrolmentGrant, encode_request
from .enroller._model import NONCE_BYTES, RESERVATION, Wish
from .realm._identity_issuer import MAX_NAMES, wanted_for
from .realm._name_conflicts import MAX_HOSTED

TIMEOUT_S = 3.0
RETRY_S = (1.0, 15.0)
"""The shortest and the longest pause while no enroller answers."""
REPEAT_S = 600.0


class NameReservations:
    """The agent names that one running node reserves.

    Args:
        credentials: Returns the node's current credentials.
        clock: Returns seconds since 1970.
    """

    def __init__(self, credentials: Callable[[], Credentials], clock: Callable[[], float]) -> None:
        self._credentials = credentials
        self._clock = clock
        self._names = set[str]()
        self._failures = 0  # Consecutive failures. While there are any, agents do not wait for an enroller.
        self._task: asyncio.Task[None] | None = None

    async def reserve(self, speaker: Speaker, names: Sequence[str]) -> None:
        """Reserve the names of agents that are about to start. Raises `Unauthorized` if a node has such a name."""
        enrolled = self._credentials().enrolled
        if enrolled.role != "agent" or enrolled.names != ("*",):
            return
        new = sorted({*names} - self._names - {"", enrolled.node})[: max(0, MAX_HOSTED - len(self._names))]
        if not new:
            return
        try:
            if not self._failures:
                await self._request(speaker, new)
        except Conflict as error:
            raise Unauthorized(str(error)) from None
        except AgentBusError as error:
            self._failures = 1
            if isinstance(error, Refused):
                get_logger("agentbus.identity").warning(
                    "the agents' names are not reserved, so another node could take them",
                    why=str(error),
                    remedy="Run agentbus doctor DIR, and read the enrollers' logs.",
                )
        self._names.update(new)
        if len(self._names) >= MAX_HOSTED:
            get_logger("agentbus.identity").warning("further agent names are not reserved", limit=MAX_HOSTED)
        if self._task is None:
            self._task = spawn(restarting(lambda: self._repeat(speaker)), f"{enrolled.node}: name reservations")

    async def end(self) -> None:
        await cancel_and_wait(self._task)
        self._task = None
        self._names.clear()
        self._failures = 0

    async def _repeat(self, speaker: Speaker) -> None:
        now = asyncio.get_running_loop().time
        due_s = now() + REPEAT_S
        longest_s = RETRY_S[1]
        while True:
            await asyncio.sleep(backoff_s(self._failures, RETRY_S[0], longest_s))
            if not self._failures and now() < due_s:
                continue
            try:
                sent = set[str]()
                while unsent := sorted(self._names - sent):  # Agents may start meanwhile.
                    await self._request_free_names(speaker, unsent)
                    sent.update(unsent)
            except AgentBusError as error:
                self._failures += 1
                # An enroller logs each refusal, and would refuse a quick repetition too.
                longest_s = REPEAT_S if isinstance(error, Refused) else RETRY_S[1]
            else:
                self._failures = 0
                due_s = now() + REPEAT_S

    async def _request_free_names(self, speaker: Speaker, names: Sequence[str]) -> None:
        """Reserve the names of running agents. Bisection keeps one conflict from leaving the other names free."""
        try:
            await self._request(speaker, names)
        except Conflict as error:
            if middle := len(names) // 2:
                await self._request_free_names(speaker, names[:middle])
                await self._request_free_names(speaker, names[middle:])
            else:
                get_logger("agentbus.identity").error("another node has the name of a running agent", why=str(error))

    async def _request(self, speaker: Speaker, names: Sequence[str]) -> None:
        for start in range(0, len(names), MAX_NAMES):
            held = self._credentials()
            wish = Wish(
                wanted=replace(wanted_for(held.pair.key, held.enrolled), names=tuple(names[start : start + MAX_NAMES])),
                realm=held.realm.realm,
                asked_s=int(self._clock()),
                valid_s=0,
                nonce=os.urandom(NONCE_BYTES),
            )
            request = encode_request(wish, held.pair, RESERVATION, held.enrolment)
            await speaker.request(request, EnrolmentGrant, timeout_s=TIMEOUT_S)

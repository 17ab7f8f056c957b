"""The `Beacon` agent, which passes questions from HTTP clients to the owners of genomes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial
from math import inf
from typing import ClassVar

from .._validation import number, text
from ..agents._agent import Agent
from ..agents._decorators import lifespan
from ..agents._handler_context import Context
from ..errors import AgentBusError, Busy, ConfigurationError, Refused, said
from ._ask import _owner_names  # pyright: ignore[reportPrivateUsage]
from ._codec import AlleleAnswer, AskAllele

PORT = 5050
BEACON_ID = "org.example.beacon"


class Beacon(Agent):
    """Serves GA4GH Beacon v2 for several `GenomeOwner` agents. It needs the ``web`` package extra.

    The answer is yes if at least one owner answers yes, and no if all owners answer no. In any other case, the client
    gets an error. Each owner must list this agent's name in its `askers`. The name is ``beacon`` by default.

    Args:
        to: The names of the owners.
        host: The address to listen on. Everybody who can reach it may ask.
        port: The port to listen on, or 0 for any free port.
        beacon_id: The service's id in responses, usually a reversed domain name.
        organization: The name of the organization that runs the service, which ``/info`` reports. The default is
            `beacon_id`.
        public_url: The URL that clients use, if they connect through a proxy or a different host name.
        timeout_s: The longest wait for an owner.

    Attributes:
        url: The address that the service listens on. It is set when the agent starts.

    Raises:
        ConfigurationError: An argument is invalid, or the extra ``web`` is not installed.
    """

    description: ClassVar[str] = "Serves GA4GH Beacon v2."

    def __init__(
        self,
        to: str | Sequence[str],
        *,
        host: str = "127.0.0.1",
        port: int = PORT,
        beacon_id: str = BEACON_ID,
        organization: str | None = None,
        public_url: str | None = None,
        timeout_s: float = 5.0,
    ) -> None:
        from .._web import checked_public_url

        if not 0 < number("timeout_s", timeout_s) < inf:
            raise ConfigurationError(f"timeout_s={timeout_s} is invalid. Use a number of seconds above 0")
        self.url = ""
        self._owners = _owner_names(to)
        self._host, self._port, self._public_url = host, port, checked_public_url(public_url)
        self._id = text("beacon_id", beacon_id)
        self._organization = text("organization", organization or beacon_id)
        self._timeout_s = timeout_s

    @lifespan
    async def serve(self, ctx: Context) -> AsyncIterator[None]:
        """Listen for HTTP requests."""
        from .._web import WebServer
        from ._beacon_api import BeaconApi

        app = BeaconApi(self._id, self._organization, partial(self._exists, ctx)).app(self._host, self._public_url)
        async with WebServer(app, name="the beacon", host=self._host, port=self._port) as server:
            self.url = server.url
            yield

    async def _exists(self, ctx: Context, question: AskAllele) -> bool:
        """Ask all owners. Raises `Refused` for another assembly, and `Busy` if an owner has not answered."""
        assemblies: dict[str, str] = {}
        failures: dict[str, str] = {}

        async def ask(owner: str) -> bool:
            try:
                answer = await ctx.request(question, AlleleAnswer, to=owner, timeout_s=self._timeout_s)
            except AgentBusError as error:
                ctx.log.warning("an owner has not answered", owner=owner, error=said(error))
                failures[owner] = type(error).__name__  # The text may describe the realm, so clients do not get it.
                return False
            if not answer.HasField("exists"):
                assemblies[owner] = answer.other_assembly
            return answer.exists

        tasks = [asyncio.create_task(ask(owner), name=f"{ctx.me}: ask {owner}") for owner in self._owners]
        try:
            for answered in asyncio.as_completed(tasks):
                if await answered:
                    return True
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        if assemblies:
            found = " and ".join(sorted(set(assemblies.values())))
            raise Refused(f"this beacon has genomes of the assembly {found}. Ask with its assemblyId and its positions")
        if failures:
            missing = ", ".join(f"{owner} ({kind})" for owner, kind in sorted(failures.items()))
            raise Busy(f"the answer is unknown, because these owners have not answered: {missing}. Try again later")
        return False

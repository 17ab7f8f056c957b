"""Remove the age limit that an older node has put on the stream of dead letters.

A node of the first release gives that stream the age limit of the event log whenever it starts, which can also happen
in the middle of a rolling upgrade. Only the stream's actual settings reveal this. Any other age limit was chosen by an
administrator, so it stays, with one warning.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from ..errors import AgentBusError
from ..transports._interface import Inspecting, Transport
from ..transports._stream_specs import StreamLimits
from ._durable_streams import dead_spec, log_spec

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

_DAY_S = 86400


def set_by_older_node(dead_age_s: float, log_age_s: float) -> bool:
    """Whether an age limit of the dead letters is one that the first release sets."""
    return dead_age_s > 0 and dead_age_s in (log_age_s, StreamLimits().max_age_s)


def removal_command(stream: str) -> str:
    """The command of the NATS command line that removes a stream's age limit."""
    return f"nats stream edit {stream} --max-age 0"


class DeadLetterExpiry:
    """Checks the age limit of one realm's dead letters."""

    def __init__(self, transport: Transport, realm: str, log: FilteringBoundLogger) -> None:
        self._transport = transport
        self._events = log_spec(realm, StreamLimits()).name
        self._dead = dead_spec(realm, StreamLimits())
        self._log = log
        self._left_alone_s = 0.0

    async def check(self, inspector: Inspecting, age_s: float) -> None:
        """Remove the age limit `age_s` that the stream has now, or warn about it once."""
        if age_s in (0, self._left_alone_s):
            return
        stream, days = self._dead.name, round(age_s / _DAY_S, 2)
        if set_by_older_node(age_s, (await inspector.stream_state(self._events)).limits.max_age_s):
            try:
                await self._transport.ensure_stream(replace(self._dead, limits=StreamLimits(max_age_s=0.0)))
            except AgentBusError as error:
                if not self._transport.connected:
                    raise  # The next check tries again.
                self._log.debug("the age limit of dead letters could not be removed", error=str(error))
            if not (await inspector.stream_state(stream)).limits.max_age_s:
                self._log.warning("an older node's age limit for dead letters was removed", stream=stream, days=days)
                return
        self._left_alone_s = age_s
        remedy = f"if this is not intended, run: {removal_command(stream)}"
        self._log.warning("dead letters expire", stream=stream, days=days, remedy=remedy)

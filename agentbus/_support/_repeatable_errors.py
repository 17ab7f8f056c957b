"""Decides whether an outage proves that the failed call may be repeated without an idempotency key. Does no I/O."""

from __future__ import annotations

from ..errors import AgentBusError, NoBids, NoResponders, NotConnected
from ._outage_errors import is_connect_error

HANDLER_STARTED = "__agentbus_handler_started__"
"""The attribute of a received error that holds whether the receiver's handler may have started."""


def never_began(error: BaseException) -> bool:
    """Return whether an error proves that its call has not reached a handler or a server.

    The class of a received error proves nothing, because a handler passes on the errors of its own requests.
    """
    if HANDLER_STARTED in vars(error):
        return not getattr(error, HANDLER_STARTED)
    if isinstance(error, AgentBusError):
        return isinstance(error, NoResponders | NotConnected | NoBids)
    return is_connect_error(error)

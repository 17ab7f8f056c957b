"""Notes by which an agent reports a change in the state of one request to its caller.

A note travels in a heartbeat message (`Signs`), whose unknown fields older nodes ignore. There are two kinds:

* The request becomes a durable turn. If the agent's process is then stopped or killed, the call does not fail.
  `agentbus.storage.turns` reads the rest of the answer from the turn's journal.
* The request waits for a person's approval. A tool that has made the request stops its clock meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from importlib import import_module
from typing import TYPE_CHECKING

from ..errors import AgentBusError, Busy, DeadlineExceeded, HandlerFailed, NotConnected, StorageFailed
from ._serialization import Signs

if TYPE_CHECKING:
    from ._inbound_message import Inbound
    from ._port import Port
    from ._request_call import RequestCall, Responder

ON_WAIT: ContextVar[Callable[[RequestCall, str, bool], None] | None] = ContextVar("agentbus_on_wait", default=None)
"""Receives the approvals that calls made in this context wait for. The arguments are the call, the approval's name or
an empty string at the end of a wait, and whether the report came from a part of the answer instead of a note."""


def send_note(port: Port, inbound: Inbound | None, index: int, note: Signs.Note) -> None:
    """Sends a note about a request at once. Does nothing for events, and for callers that take no heartbeats."""
    if inbound is None or inbound.frame.asking is None or not inbound.reply or inbound.foreign:
        return
    note.request = inbound.frame.sequence + index
    with suppress(AgentBusError):  # without a link, the call goes on as it would with an older node
        port.put_alone(inbound.inbox, Signs(node=port.bus.node, notes=[note]), 0, "")


def resume(call: RequestCall, responder: Responder, error: AgentBusError) -> bool:
    """Continues a call from the journal, if `error` only means that the process serving a durable turn is lost.

    Returns:
        Whether the call goes on, so that the error must not end it.
    """
    if responder.resumed is not None:
        return True
    if responder.turn is None or call.future.done() or not _is_interruption(error):
        return False
    reading = import_module("agentbus.storage.turns._resumable_reply").read_on(call, responder, error)
    task = responder.resumed = call.future.get_loop().create_task(reading, name=f"resume turn {responder.turn.id}")
    call.future.add_done_callback(lambda _: task.cancel())
    return True


def _is_interruption(error: AgentBusError) -> bool:
    if isinstance(error, HandlerFailed):
        return error.error_type == "Cancelled"
    return isinstance(error, DeadlineExceeded | Busy | NotConnected | StorageFailed)

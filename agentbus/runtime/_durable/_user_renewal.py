"""Has the user's statement of an event renewed before its handler runs, if the event has waited for days."""

from __future__ import annotations

from ...agents._agent_and_node_views import AgentView
from ...agents._handler_context import Context
from ...errors import AgentBusError, StorageFailed
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import RenewUser, SignedUserStatement
from ...messaging._encoding._user_statements import WAITED_S, expiry_s
from ...messaging._sites._site_placement import site_of
from ...transports._interface import has_role

RENEW_S = 3.0
"""The timeout of a renewal, which is well below the time after which a turn is delivered again."""


def needs_renewal(host: AgentView, inbound: Inbound) -> bool:
    """Return whether to call `renew_user`. A realm without an enroller has no renewals."""
    bus = host.port.bus
    return has_role(bus.transport) and bus.users.is_running_out(inbound, bus.clock_us() / 1e6)


async def renew_user(host: AgentView, inbound: Inbound) -> None:
    """Replace the statement of an event. Raises `StorageFailed` if the handler's messages would have no user."""
    assert inbound.job is not None
    bus = host.port.bus
    request = RenewUser(sequence=inbound.job.sequence, site=site_of(bus.transport))
    caused = inbound.caused(0)
    try:
        renewal = (await Context(host).request(request, SignedUserStatement, timeout_s=RENEW_S)).SerializeToString()
        if bus.users.user(renewal, caused.first, bus.clock_us()) == bus.users.received(inbound, 0):
            inbound.replace_user(renewal)
            return
        problem = "the reply is not valid"
    except AgentBusError as error:
        problem = str(error)
    if expiry_s(caused.user) - bus.clock_us() / 1e6 < WAITED_S:
        raise StorageFailed(
            f"the event waits until an enroller renews the statement about its user ({problem}). Check that an "
            "enroller is running, and that this node can reach it."
        )

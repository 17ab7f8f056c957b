"""Find out whether an enroller runs.

Any member can claim a name in service discovery. The probe is therefore an enrolment request, which ordinary members
cannot receive.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from agentbus.errors import AgentBusError, NoResponders

from ..._broker_connection import CONNECT_S, CommandNode
from ..._operator_connection import temporary_operator

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

PROBE_S = 2.0
"""Seconds to wait for an enroller's reply."""


class _ProbeNode(CommandNode):
    async def _check_storage(self) -> None:
        """The probe opens no stream, and is needed before the realm's data is migrated."""


async def any_enroller_runs(realm: RealmFolder) -> bool:
    """Send the probe to one enroller. Raises `NotConnected`."""
    from agentbus.security.enroller._codec import EnrolmentGrant, EnrolmentRequest
    from agentbus.security.enroller._model import PROBE

    node = _ProbeNode(realm.url, identity=temporary_operator(realm, PROBE_S))
    await node.start(timeout_s=CONNECT_S)
    try:
        await node.request(EnrolmentRequest(admission=PROBE), EnrolmentGrant, timeout_s=PROBE_S)
    except AgentBusError as error:  # An enroller that is slow or rejects the probe is still running.
        return not isinstance(error, NoResponders)
    finally:
        await node.stop()
    return True

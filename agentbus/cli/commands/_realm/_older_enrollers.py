"""Find running enrollers, including older ones that know nothing of a join token's expiry or revocation.

Any member can claim a version in service discovery, and could so block a revocation. The probe is therefore an
enrolment request, which ordinary members cannot receive. An older enroller rejects the probe as malformed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from agentbus._concurrency._interrupts import run_async
from agentbus.errors import AgentBusError, NoResponders, NotConnected, Refused
from agentbus.observability._log_setup import configure as configure_logs

from ..._broker_connection import CONNECT_S, CommandNode
from ..._operator_connection import temporary_operator
from ..._output import note

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

PROBE_S = 2.0
"""Seconds for which the enrollers' replies are collected."""


async def any_enroller_runs(realm: RealmFolder) -> bool:
    """Send the probe to one enroller, which would log an unsigned probe as malformed. Raises `NotConnected`."""
    from agentbus.security.enroller._codec import EnrolmentGrant, EnrolmentRequest
    from agentbus.security.enroller._model import PROBE

    node = CommandNode(realm.url, identity=temporary_operator(realm, PROBE_S))
    await node.start(timeout_s=CONNECT_S)
    try:
        await node.request(EnrolmentRequest(admission=PROBE), EnrolmentGrant, timeout_s=PROBE_S)
    except AgentBusError as error:  # An enroller that is slow or rejects the probe is still running.
        return not isinstance(error, NoResponders)
    finally:
        await node.stop()
    return True


async def older_enroller_answers(realm: RealmFolder, timeout_s: float | None = None) -> bool:
    """Send the probe to all enrollers. Raises `NotConnected`."""
    from agentbus.security.enroller._codec import EnrolmentGrant, EnrolmentRequest
    from agentbus.security.enroller._model import PROBE

    node = CommandNode(realm.url, identity=temporary_operator(realm, PROBE_S))
    await node.start(timeout_s=CONNECT_S)
    try:
        replies = await node.gather(EnrolmentRequest(admission=PROBE), EnrolmentGrant, timeout_s=timeout_s or PROBE_S)
        return bool(replies.failures)
    finally:
        await node.stop()


def require_current_enrollers(realm: RealmFolder, option: str) -> bool:
    """Raise `Refused` if an older enroller answers. Return whether a server was reachable."""
    configure_logs("error")
    try:
        if run_async(older_enroller_answers(realm)):
            raise Refused(
                f"an older enroller answers, which does not support {option}, so nothing was changed. Upgrade all "
                "enrollers first. To invalidate all tokens now, use --replace alone."
            )
    except NotConnected:
        note(f"No server could be reached, so the enrollers were not checked. Older enrollers do not support {option}.")
        return False
    return True

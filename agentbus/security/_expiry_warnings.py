"""Warn before a certificate or a long-lived identity expires. `agentbus doctor` reports the same dates and remedies."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from ..errors import AgentBusError
from ..observability._loggers import get_logger
from ..transports.nats._transport import NatsTransport
from ._credentials import Credentials, RealmFile, trusting

DAY_S = 86400
NOTICE_S = 30 * DAY_S
"""Warnings start this many seconds before an expiry."""
ENROLL_AGAIN = (
    "Enroll the node again with agentbus identity enroll FILE --key FILE --realm-dir DIR --node NODE --valid TIME, "
    "where FILE is the node's identity file. Add all other options from its first enrolment, such as --role and "
    "--agent, because omitted rights are lost. agentbus identity show FILE lists the node's rights."
)
NOT_RENEWED = "Check that an enroller runs. The log event 'identity not renewed' of the node gives the reason."
NEW_REALM = "The authority cannot be renewed. Create a new realm with agentbus realm init, and move the nodes to it."


@dataclass(frozen=True, slots=True)
class Expiry:
    """The time at which something stops being valid, in seconds since 1970. `subject` can start a sentence.

    For an identity, `node` is the name of its node.
    """

    subject: str
    expires_s: float
    remedy: str
    node: str = ""

    def is_near(self, now_s: float) -> bool:
        """Return whether the time has passed, or is at most `NOTICE_S` away."""
        return self.expires_s - now_s <= NOTICE_S


def date_of(time_s: float) -> str:
    """Format seconds since 1970 for a warning."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M} UTC"


def authority_expiry(realm: RealmFile) -> list[Expiry]:
    """Return the expiry of the realm's certificate authority, or nothing if it relies on the system's authorities."""
    certificates = trusting(realm).get_ca_certs() if realm.ca else []
    ends_s = [ssl.cert_time_to_seconds(str(each["notAfter"])) for each in certificates]
    return [Expiry("The realm's certificate authority", max(ends_s), NEW_REALM)] if ends_s else []


def server_expiry(server: str, expires_s: float, site: str = "") -> Expiry:
    """Return the expiry of the TLS certificate that a server presents."""
    files = f"DIR/sites/{site}/tls to the site" if site else "DIR/servers/tls to the server"
    remedy = f"Run agentbus realm renew DIR, copy {files}, and reload or restart the server."
    return Expiry(f"The TLS certificate of server {server}", expires_s, remedy)


def identity_expiry(credentials: Credentials) -> list[Expiry]:
    """Return the expiry of an identity that is valid for more than a day, or else nothing."""
    enrolled = credentials.enrolled
    return [own_expiry(credentials, ENROLL_AGAIN)] if enrolled.expires_s - enrolled.issued_s > DAY_S else []


def own_expiry(credentials: Credentials, remedy: str) -> Expiry:
    """Return the expiry of an identity."""
    enrolled = credentials.enrolled
    return Expiry(f"The identity of node {enrolled.node}", enrolled.expires_s, remedy, enrolled.node)


async def warn_daily(
    transport: NatsTransport, node: str, expiries: Callable[[], list[Expiry]], clock: Callable[[], float]
) -> None:
    """Log a warning for each of the `expiries` that is near, now and then once a day."""
    log = get_logger("agentbus.identity", node=node)
    while True:
        for expiry in expiries():
            if expiry.is_near(clock()):
                log.warning(
                    "a certificate expires soon",
                    what=expiry.subject,
                    expires=date_of(expiry.expires_s),
                    remedy=expiry.remedy,
                )
        await asyncio.sleep(DAY_S)
        # A server that has reloaded a renewed certificate presents it only to new connections.
        expires_s = transport.certificate_expires_s
        if expires_s is not None and expires_s - clock() <= NOTICE_S:
            with suppress(AgentBusError):
                await transport.renew()

"""Find the certificates and identities that have expired, or expire within 30 days.

The imports are inside the functions, because a realm without identities does not need the extra ``security``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import datetime
from time import time
from typing import TYPE_CHECKING, Any

from agentbus._inspection._problem_tracking import Problem
from agentbus.transports._interface import Transport
from agentbus.transports.nats._transport import NatsTransport

if TYPE_CHECKING:
    from agentbus.security._credentials import Credentials
    from agentbus.security._expiry_warnings import Expiry
    from agentbus.security.realm._operator_folder import RealmFolder


def identity_findings(credentials: Credentials) -> Iterator[Problem]:
    """Check the dates in an identity file."""
    from agentbus.security._expiry_warnings import authority_expiry, identity_expiry

    return _findings([*authority_expiry(credentials.realm), *identity_expiry(credentials)])


def connection_findings(transport: Transport, site: str) -> Iterator[Problem]:
    """Check the certificate of the connected server."""
    from agentbus.security._expiry_warnings import server_expiry

    if isinstance(transport, NatsTransport) and (expires_s := transport.certificate_expires_s) is not None:
        yield from _findings([server_expiry(transport.server_name, expires_s, site)])


def folder_findings(realm: RealmFolder) -> Iterator[Problem]:
    """Check the dates in a realm's folder, except those that `findings_beside_machines` checks."""
    from agentbus.security.realm._expiry_dates import folder_expiries

    return _findings(folder_expiries(realm))


def unreachable_findings(realm: RealmFolder) -> Iterator[Problem]:
    """Report an expired shared certificate or ``enroller.id``, if no server can report whether they are in use."""
    from agentbus.security.realm._expiry_dates import enroller_expiry, shared_certificate_expiry

    expiries = (shared_certificate_expiry(realm), *enroller_expiry(realm).values())
    return _findings(each for each in expiries if each.expires_s <= time())


def findings_beside_machines(
    realm: RealmFolder, settings: Iterable[Mapping[str, Any]], nodes: Collection[str]
) -> Iterator[Problem]:
    """Check the files that machine files have replaced, if a running server or node still uses them.

    `settings` are the servers' ``VARZ`` reports, and `nodes` are the names of the running nodes.
    """
    from agentbus.security.realm._expiry_dates import enroller_expiry, shared_certificate_expiry

    shared = shared_certificate_expiry(realm)
    presented = {
        datetime.fromisoformat(end).timestamp() for each in settings if (end := each.get("tls_cert_not_after"))
    }
    yield from _findings([shared] if shared.expires_s in presented else [])
    yield from _findings(expiry for node, expiry in enroller_expiry(realm).items() if node in nodes)


def _findings(expiries: Iterable[Expiry]) -> Iterator[Problem]:
    from agentbus.security._expiry_warnings import date_of

    for expiry in expiries:
        if expiry.is_near(now_s := time()):
            kind, verb = ("expired", "expired") if expiry.expires_s <= now_s else ("expiry", "expires")
            title = f"{expiry.subject} {verb} on {date_of(expiry.expires_s)}"
            yield Problem(key=f"{kind}/{expiry.node or expiry.subject}", title=title, own_remedy=expiry.remedy)

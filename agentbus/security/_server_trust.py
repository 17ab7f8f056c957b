"""Verify a realm's server at an address that the realm does not list, such as a forwarded port.

The server's certificate does not contain such an address. The authority's signature alone is not enough either, because
the authority has also signed the certificates of sites and of removed servers. The certificate must therefore contain
the name of a current server. A site can share such a name, for example ``localhost``, so the certificate must also be
valid for the cluster's routes, which a site's certificate never is.
"""

from __future__ import annotations

import ssl
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

from ..transports.nats._handshake import NameCheckingContext, TlsRefused
from ._credentials import RealmFile, trusting


def trusting_at(realm: RealmFile, url: str | None, *, servers_only: bool = False) -> ssl.SSLContext:
    """Return the TLS context for reaching a realm at `url`, or else at its own addresses. Raises `ConfigurationError`.

    Unless `servers_only` is set, a certificate for the URL's own host is accepted too. That is how a client reaches a
    site, or a server that was added after the client's identity was issued.
    """
    usual = trusting(realm)
    if not url or not realm.ca or (not servers_only and {*url.split(",")} <= {*realm.urls}):
        return usual
    context = _RealmContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=realm.ca)
    context.minimum_version = usual.minimum_version
    context.verify_flags = usual.verify_flags
    context.check_hostname = False
    context.realm = realm
    context.servers_only = servers_only
    return context


class _RealmContext(NameCheckingContext):
    realm: RealmFile
    servers_only: bool

    def check_names(self, peer: ssl.SSLObject, host: str) -> None:
        certificate: dict[str, Any] = peer.getpeercert() or {}
        names = [name for kind, name in certificate.get("subjectAltName", ()) if kind in ("DNS", "IP Address")]
        if not self.servers_only and any(_matches(name, host) for name in names):
            return
        from .realm._certificates import admits_to_cluster

        servers = sorted({urlsplit(url).hostname or "" for url in self.realm.urls if url})
        is_server = admits_to_cluster(peer.getpeercert(binary_form=True) or b"")
        if not (is_server and any(_matches(name, server) for name in names for server in servers)):
            raise TlsRefused(
                f"the certificate at {host} belongs to a {'server' if is_server else 'site'} on {', '.join(names)}, "
                f"and not to a current server of realm {self.realm.realm!r}. Use an address that leads to a server on "
                f"{' or '.join(servers)}. If the servers have changed, use a newer identity or copy of the folder."
            )


def _matches(name: str, host: str) -> bool:
    """Return whether a name in a certificate covers a host, whose name is in lower case."""
    try:
        return ip_address(name) == ip_address(host)
    except ValueError:
        return name.lower() in (host, f"*.{host.partition('.')[2]}")

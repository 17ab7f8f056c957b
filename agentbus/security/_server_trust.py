"""Verify a realm's server at an address that the realm does not list, such as a forwarded port.

The server's certificate does not contain such an address. The authority's signature alone is not enough either, because
the authority has also signed the certificates of sites and of removed servers. The certificate must therefore contain
the name of a current server. A site can share such a name, for example ``localhost``, so the certificate must also be
valid for the cluster's routes, which a site's certificate never is. A removed server can share a name too. Only the
realm's folder knows the key of such a server.
"""

from __future__ import annotations

import ssl
from collections.abc import Collection
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

from .._support._storage_defaults import HUB
from ..transports.nats._handshake import NameCheckingContext, TlsRefused
from ._credentials import RealmFile, trusting


def trusting_at(
    realm: RealmFile, url: str | None, *, servers_only: bool = False, retired: Collection[str] = ()
) -> ssl.SSLContext:
    """Return the TLS context for reaching a realm at `url`, or else at its own addresses. Raises `ConfigurationError`.

    Unless `servers_only` is set, a certificate for the URL's own host is accepted too. That is how a client reaches a
    site, or a server that was added after the client's identity was issued. Even then, a site cannot pose as the hub.
    `retired` has the `key_pin` of each removed server.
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
    context.retired = retired
    return context


class _RealmContext(NameCheckingContext):
    realm: RealmFile
    servers_only: bool
    retired: Collection[str]

    def check_names(self, peer: ssl.SSLObject, host: str, greeting: dict[str, Any]) -> None:
        fields: dict[str, Any] = peer.getpeercert() or {}
        certificate = peer.getpeercert(binary_form=True) or b""
        names = [name for kind, name in fields.get("subjectAltName", ()) if kind in ("DNS", "IP Address")]
        servers = sorted({urlsplit(url).hostname or "" for url in self.realm.urls if url})
        own_host = [] if self.servers_only else [host]
        is_site = greeting.get("domain", "") not in ("", HUB)
        if is_site and any(_matches(name, each) for name in names for each in own_host):
            return
        from ._peer_certificates import admits_to_cluster

        if not admits_to_cluster(certificate):
            holder = "site"
            accepted = []
        elif self._is_retired(certificate, greeting.get("server_name")):
            holder = "removed server"
            accepted = []
        else:
            holder = "server"
            accepted = servers + own_host
        if not any(_matches(name, each) for name in names for each in accepted):
            raise TlsRefused(
                f"the certificate at {host} belongs to a {holder} on {', '.join(names)}, and not to a current server "
                f"of realm {self.realm.realm!r}. Use an address that leads to a server on {' or '.join(servers)}. If "
                "the servers have changed, use a newer identity or copy of the folder."
            )

    def _is_retired(self, certificate: bytes, server_name: object) -> bool:
        from ._peer_certificates import pin_of

        names = [f"{self.realm.realm}-{number}" for number, url in enumerate(self.realm.urls, 1) if not url]
        return server_name in names or pin_of(certificate) in self.retired


def _matches(name: str, host: str) -> bool:
    """Return whether a name in a certificate covers a host, whose name is in lower case."""
    try:
        return ip_address(name) == ip_address(host)
    except ValueError:
        return name.lower() in (host, f"*.{host.partition('.')[2]}")

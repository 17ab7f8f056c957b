"""The web servers serve TLS, and follow the renewals of their certificate."""

import ssl
from datetime import UTC, datetime

import httpx2
import pytest

from agentbus import Node
from agentbus._web import WebServer, web_app
from agentbus.monitoring._dashboard import Dashboard
from agentbus.security.realm._certificates import authority, server_certificate


class Certificate:
    """A certificate with an authority of its own, so that `get` succeeds only if the server presents it."""

    def __init__(self, folder):
        self.authority, authority_key = authority("test", datetime.now(UTC))
        cert, key = server_certificate(self.authority, authority_key, ["127.0.0.1"], datetime.now(UTC))
        folder.mkdir()
        self.cert = folder / "cert.pem"
        self.key = folder / "key.pem"
        self.cert.write_text(cert)
        self.key.write_text(key)

    async def get(self, url):
        trust = ssl.create_default_context(cadata=self.authority)
        async with httpx2.AsyncClient(verify=trust, trust_env=False, timeout=60) as client:
            return await client.get(url)


def overwrite(old, new):
    old.write_bytes(new.read_bytes())


def rename(old, new):
    new.replace(old)


def link(old, new):
    old.unlink()
    old.symlink_to(new)


@pytest.mark.parametrize("renew", [overwrite, rename, link])
async def test_renewed_certificate_is_served_once_its_key_has_arrived(tmp_path, renew):
    old = Certificate(tmp_path / "old")
    new = Certificate(tmp_path / "new")
    async with WebServer(web_app([]), tls_cert=old.cert, tls_key=old.key) as server:
        renew(old.cert, new.cert)
        assert (await old.get(server.url)).status_code == 404
        renew(old.key, new.key)
        assert (await new.get(server.url)).status_code == 404
        old.cert.unlink()
        assert (await new.get(server.url)).status_code == 404


async def test_dashboard_serves_https_with_a_secure_cookie(tmp_path):
    certificate = Certificate(tmp_path / "tls")
    async with (
        Node("memory://") as node,
        Dashboard(node, tls_cert=certificate.cert, tls_key=certificate.key, folder=tmp_path) as dashboard,
    ):
        assert dashboard.link.startswith("https://")
        assert "Secure" in (await certificate.get(dashboard.link)).headers["set-cookie"]

"""Which certificates a folder and an identity accept at an address that the realm does not list."""

import asyncio
import json
import socket
import ssl
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime

import pytest

from agentbus.cli._operator_connection import temporary_operator
from agentbus.errors import NotConnected
from agentbus.security import Identity
from agentbus.security.realm import Layout, RealmFolder, create
from agentbus.security.realm._certificates import authority, server_certificate
from agentbus.security.realm._machine_files import KEY
from agentbus.security.realm._server_membership import retire_in_folder
from agentbus.security.realm._server_push_and_drift import connect_as
from agentbus.transports.nats._handshake import TlsRefused
from harness.machine_fleet import now

CERTIFICATES = {
    "first server": (["one.invalid"], {"folder", "folder's node", "identity"}),
    "server in capitals": (["TWO.invalid"], {"folder", "folder's node", "identity"}),
    "server with an IPv6 address": (["::1"], {"folder", "folder's node", "identity"}),
    "removed server": (["removed.invalid"], set()),
    "server of another realm": (["one.invalid"], set()),
    "site": (["north.invalid"], set()),
    "site on a server's host": (["one.invalid"], set()),
    "site at its own address": (["one.invalid", "127.0.0.1"], {"identity"}),
    "site that poses as the hub": (["one.invalid", "127.0.0.1"], set()),
    "site that poses as a server without sites": (["127.0.0.1"], set()),
    "server that is newer than the identity": (["127.0.0.1"], {"identity"}),
    "removed server at its own address": (["127.0.0.1"], set()),
    "removed server on a server's host": (["one.invalid"], set()),
    "removed server that poses as a server on the same host": (["one.invalid"], {"identity"}),
}
"""The names in each certificate, and the clients that accept it at 127.0.0.1."""
GREETINGS = {
    "site": {"domain": "north"},
    "site on a server's host": {"domain": "north"},
    "site at its own address": {"domain": "north"},
    "site that poses as the hub": {"domain": "hub"},
    "removed server at its own address": {"server_name": "plant-4"},
    "removed server on a server's host": {"server_name": "plant-4"},
}
"""The fields in which a holder's greeting differs from the greeting of the first server."""


@pytest.fixture(scope="module")
def realm(tmp_path_factory):
    hosts = ["one.invalid", "two.invalid", "::1", "removed.invalid"]
    folder = tmp_path_factory.mktemp("trust") / "realm"
    realm = create(folder, Layout(realm="plant"), now_s=now(), hosts=hosts, servers=4)
    retire_in_folder(realm, 4, now())
    return realm


@asynccontextmanager
async def recording_server(certificate_file, greeting, received):
    """Yield the URL of a server that accepts every client, and records what the client sends."""
    ended = []

    async def serve(reader, writer):
        ended.append(asyncio.current_task())
        info = {"version": "2.14.0", "headers": True, "max_payload": 65536, "auth_required": True, "nonce": "a"}
        writer.write(f"INFO {json.dumps({**info, 'server_name': 'plant-1', **greeting})}\r\n".encode())
        with suppress(OSError):
            async for line in reader:
                received.append(line)
                if line == b"PING\r\n":
                    writer.write(b"PONG\r\n")
        writer.transport.abort()

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate_file)
    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        yield f"tls://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        await asyncio.gather(*ended)


async def connect(client, realm, url):
    if client == "folder":
        async with connect_as(RealmFolder(realm.folder, url=url), "operator", now(), 30):
            return
    operator = temporary_operator(realm, 0)
    transport = (Identity(operator.credentials) if client == "identity" else operator).connection(url)
    await transport.connect(timeout_s=30)
    await transport.close()


@pytest.mark.parametrize("client", ["folder", "folder's node", "identity"])
@pytest.mark.parametrize("holder", CERTIFICATES)
async def test_only_an_accepted_certificate_receives_the_credentials(realm, holder, client, tmp_path):
    names, accepting = CERTIFICATES[holder]
    today = datetime.now(UTC)
    issuer = authority("plant", today) if "another realm" in holder else (realm.public.ca, realm.ca_key())
    key = (realm.server(4) / KEY).read_text() if holder.startswith("removed") else ""
    file = tmp_path / "server.pem"
    file.write_text("".join(server_certificate(*issuer, names, today, routes=not holder.startswith("site"), key=key)))
    received = []
    async with recording_server(file, GREETINGS.get(holder, {}), received) as url:
        with suppress(TlsRefused):
            await connect(client, realm, url)
    assert any(b'"jwt"' in line for line in received) == (client in accepting)


async def test_unresolved_server_name_suggests_a_forwarded_port(realm, monkeypatch):
    def unresolved(*_arguments, **_options):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unresolved)
    with pytest.raises(NotConnected, match="forward a port to a server, and pass --url"):
        async with connect_as(realm, "operator", now(), 0.01, realm.public.urls[0]):
            pass


async def test_forwarded_port_without_a_server_is_explained(realm):
    async def close(reader, writer):
        await reader.read(1 << 16)
        writer.transport.abort()

    async with await asyncio.start_server(close, "127.0.0.1", 0) as tunnel:
        url = f"tls://127.0.0.1:{tunnel.sockets[0].getsockname()[1]}"
        with pytest.raises(NotConnected, match="check that the server behind it is running"):
            async with connect_as(realm, "operator", now(), 0.01, url):
                pass

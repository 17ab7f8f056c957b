"""A ``.creds`` file works as editors and mail programs save it."""

from __future__ import annotations

import json
import ssl
import textwrap

import pytest

from agentbus.errors import Unauthorized
from agentbus.transports.nats import NatsTransport

CREDS = """\
-----BEGIN NATS USER JWT-----
{jwt}
------END NATS USER JWT------

************************* IMPORTANT *************************

-----BEGIN USER NKEY SEED-----
{seed}
------END USER NKEY SEED------
"""


async def connect(world, folder, save):
    world.credentials("worker").save(folder / "worker.id")
    identity = json.loads((folder / "worker.id").read_text())
    (folder / "worker.creds").write_bytes(save(CREDS.format(**identity)))
    tls = ssl.create_default_context(cadata=identity["realm"]["ca"])
    url = f"tls://127.0.0.1:{world.port}"
    transport = NatsTransport(url, creds_file=str(folder / "worker.creds"), tls=tls, tls_first=True)
    await transport.connect(timeout_s=10)
    connected = transport.connected
    await transport.close()
    return connected


@pytest.mark.parametrize(
    "save",
    [
        str.encode,
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: "".join(f"  {line} \n" for row in text.split("\n") for line in textwrap.wrap(row, 72)).encode(),
    ],
    ids=["plain", "crlf", "indented and wrapped"],
)
async def test_creds_file_is_accepted(world, tmp_path, save):
    assert await connect(world, tmp_path, save)


@pytest.mark.parametrize(
    ("save", "error"),
    [
        (lambda text: b"", "has no section 'BEGIN NATS USER JWT'"),
        (lambda text: text.partition("***")[0].encode(), "has no section 'BEGIN USER NKEY SEED'"),
        (lambda text: text.replace("\nSU", "\n> SU").encode(), "has a damaged section 'BEGIN USER NKEY SEED'"),
        (lambda text: text.encode("utf-16"), "is not UTF-8 text. Save it as UTF-8"),
        (lambda text: f"Für Jörg\n{text}".encode("cp1252"), "is not UTF-8 text"),
    ],
)
async def test_creds_file_that_is_unreadable_is_named(world, tmp_path, save, error):
    with pytest.raises(Unauthorized, match=f"worker.creds {error}"):
        await connect(world, tmp_path, save)

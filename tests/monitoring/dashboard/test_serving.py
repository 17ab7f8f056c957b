"""The dashboard works behind a proxy with TLS, and starts before its broker."""

from __future__ import annotations

import asyncio
import json
import signal
import ssl
from contextlib import asynccontextmanager, suppress
from urllib.parse import urlsplit

import httpx2
import pytest

from agentbus import Node
from harness.nats_server import NatsServer
from tests.cli.commands import end, line, line_with, running
from tests.web.test_certificate import Certificate

from .shop import Billing, Order
from .test_dashboard import opened, quick_rounds, server, url, view  # noqa: F401


@asynccontextmanager
async def tls_proxy(certificate, upstream):
    """Terminate TLS, and forward each connection to the port that `upstream` returns. Yields the proxy's URL."""

    async def copy(reader, writer):
        with suppress(OSError):
            while chunk := await reader.read(65536):
                writer.write(chunk)
                await writer.drain()
        writer.close()

    async def forward(reader, writer):
        back_reader, back_writer = await asyncio.open_connection("127.0.0.1", upstream())
        await asyncio.gather(copy(reader, back_writer), copy(back_reader, writer))

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate.cert, certificate.key)
    async with await asyncio.start_server(forward, "127.0.0.1", 0, ssl=context) as proxy:
        yield f"https://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"


@pytest.mark.slow
async def test_an_operator_signs_in_and_acts_through_a_proxy_with_tls(tmp_path, url):  # noqa: F811
    certificate = Certificate(tmp_path / "tls")
    trust = ssl.create_default_context(cadata=certificate.authority)
    async with (
        Node(url, realm="shop", agents=[Billing()], drain_s=0.1) as node,
        tls_proxy(certificate, lambda: urlsplit(page.dashboard.local_url).port) as origin,
        opened(tmp_path, url, public_url=f"{origin}/ops") as page,
        httpx2.AsyncClient(base_url=f"{origin}/ops", verify=trust, trust_env=False, timeout=60) as browser,
    ):
        await node.publish(Order(item="oars"), durable=True)
        assert (await browser.get("/api/problems")).status_code == 401
        entered = await browser.get(page.dashboard.link, follow_redirects=True)
        assert (str(entered.url), [cookie.secure for cookie in browser.cookies.jar]) == (f"{origin}/ops/", [True])
        assert (await browser.get("/static/app.js")).is_success
        letters = await view(browser, "dead-letters", lambda shown: shown["count"])
        dropped = await browser.post(
            "/api/actions/drop", json={"through": letters["through"]}, headers={"Origin": origin}
        )
        assert dropped.json()["text"] == "Dropped 1 dead letter"
        unknown = await browser.get("/no/such/view", headers={"Accept": "text/html"})
        assert (unknown.status_code, '<base href="/ops/">' in unknown.text) == (404, True)
        assert (await browser.get("/api/nothing")).json()["error"]["code"] == 404


@pytest.mark.extended
async def test_the_command_waits_for_its_broker(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path))
    broker = NatsServer(tmp_path)
    async with running("dashboard", "--url", broker.url, "--port", "0", "--json") as process:
        assert broker.where in await line_with(process.stderr, "Waiting for the broker")
        broker.start()
        try:
            printed = json.loads(await line(process.stdout))
            async with httpx2.AsyncClient(base_url=printed["url"], trust_env=False, timeout=60) as page:
                await page.get(printed["link"])
                await view(page, "problems", lambda shown: shown["complete"])
            assert (await end(process, signal.SIGTERM)).status == 0
        finally:
            broker.stop(kill=True)

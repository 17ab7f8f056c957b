"""A request that OpenAI's client marks as a retry runs only if no equal request may have run."""

import asyncio

import pytest

from agentbus.gateways import _catalog
from agentbus.gateways._clients_file import add_client
from harness.nats_server import NatsServer

from .desk import Clerk, office
from .shop import bearer

FIRST, RETRY = ({"x-stainless-retry-count": count} for count in "01")


@pytest.mark.parametrize("route", ["chat", "chat stream", "responses", "responses stream"])
async def test_retry_does_not_run_again_in_any_gateway_process(route):
    async with office() as (site, door):
        other = await site.open_door()
        assert (await door.post(route, "order", FIRST)).status_code == 200
        refused = await other.post(route, "order", RETRY)
        assert (refused.status_code, refused.headers["x-should-retry"]) == (424, "false")
        assert len(site.clerk.asks) == 1
        assert (await other.post(route, "order", FIRST)).status_code == 200, "the user orders the same thing again"
        assert len(site.clerk.asks) == 2


async def test_retry_is_refused_while_the_first_attempt_runs():
    async with office() as (site, door), asyncio.TaskGroup() as tasks:
        tasks.create_task(door.post("chat", "wait", FIRST))
        await site.clerk.waiting.wait()
        assert (await door.post("chat", "wait", RETRY)).status_code == 424
        site.clerk.go.set()


async def test_retry_runs_once_if_the_first_attempt_has_not_arrived():
    async with office() as (_, door):
        attempts = (RETRY, RETRY, FIRST, FIRST)  # The first attempt arrives late, and the user then orders again.
        assert [(await door.post("chat", "order", each)).status_code for each in attempts] == [200, 424, 424, 200]


async def test_retry_runs_if_no_equal_request_has_started(monkeypatch):
    monkeypatch.setattr(_catalog, "FRESH_S", 600)
    async with office() as (site, door):
        await door.post("chat", "earlier", FIRST)
        await site.node.remove("clerk")
        for text in ("new", "earlier"):
            assert (await door.post("chat", text, FIRST)).status_code == 503
        await site.node.add(Clerk())
        assert [(await door.post("chat", text, RETRY)).status_code for text in ("new", "earlier")] == [200, 424]
        assert (await door.post("chat", "new", FIRST)).status_code == 200


async def test_retry_is_not_compared_with_the_requests_of_other_clients(tmp_path):
    path = tmp_path / "clients.toml"
    ann, bob = (bearer(add_client(path, name, ["clerk"])) for name in ("ann", "bob"))
    async with office(clients=path) as (_, door):
        assert (await door.post("chat", "order", FIRST | ann)).status_code == 200
        assert (await door.post("chat", "order", RETRY | bob)).status_code == 200


async def test_broker_without_storage_serves_first_attempts_and_refuses_retries(tmp_path):
    server = NatsServer(tmp_path, jetstream=False).start()
    try:
        async with office(server.url) as (_, door):
            assert [(await door.post("chat", "order", each)).status_code for each in (FIRST, RETRY)] == [200, 424]
    finally:
        server.stop()

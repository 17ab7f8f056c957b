"""Entities in the dashboard, its problems and the metrics."""

import asyncio
import json

import pytest

from agentbus import Node, StreamLimits, on
from agentbus._inspection._discovery import read_services
from agentbus._inspection._entity_problems import copy_problems
from agentbus.entities import reminder
from agentbus.monitoring import Monitor
from agentbus.observability._counters import EntityStatistics
from tests.cli.commands import agentbus
from tests.cli.tabs import Charge, Close, Tabs, balance, charge
from tests.monitoring.test_monitor import scrape, value

from . import test_broker
from .test_dashboard import opened, problems, view

server, short_delays = test_broker.server, test_broker.short_delays


async def problem(page, key):
    return problems(await view(page, "problems", lambda found: key in problems(found)))[key]


@pytest.mark.slow
async def test_stopped_entity_shows_its_backlog_and_then_that_it_fills_the_log(server, tmp_path):
    options, monitor = {"realm": "shop", "durable": StreamLimits(max_messages=200)}, Monitor(port=0)
    async with Node(server.url, **options) as till, opened(tmp_path, server.url) as page:
        async with Node(server.url, name="bar", agents=[Tabs(), monitor], **options):
            row = {"name": "tabs", "holders": {"bar": 16}, "unheld": 0, "waiting": 0, "overdue": 0}
            await view(page, "broker", lambda found: found["entities"] == [row])
            assert value(await scrape(monitor), "entity_partitions", agent="tabs") == 16
        for _ in range(3):
            await charge(till, "ann", 1)
        row |= {"holders": {}, "unheld": 16, "waiting": 3, "overdue": None}
        await view(page, "broker", lambda found: found["entities"] == [row])
        assert (await problem(page, "entity_unheld/tabs"))["count"] == 16
        assert (
            'agentbus_realm_entity_waiting_events{agent="tabs",realm="shop"} 3.0' in (await page.get("/metrics")).text
        )
        for _ in range(110):
            await charge(till, "ann", 1)
        await problem(page, "at_risk/entity/tabs")


@pytest.mark.extended
async def test_full_bucket_is_reported_with_a_remedy_that_works(server, tmp_path):
    class Small(Tabs):
        max_bytes = 1 << 20

        @on(Charge, key="guest")  # With `max_deliver=1`, a refused commit would use up the only attempt.
        async def charge(self, charge, ctx):
            await super().charge(charge, ctx)

    async with Node(server.url, realm="shop", agents={"tabs": Small()}) as node, opened(tmp_path, server.url) as page:
        for guest in "abcd":
            await charge(node, guest, 1, notes="x" * 400_000)
        assert "--max-bytes entity-tabs=SIZE --realm shop" in (await problem(page, "entity_storage/tabs"))["remedy"]
        ended = await agentbus("cluster", "--max-bytes", "entity-tabs=8MiB", "--url", server.url, "--realm", "shop")
        assert ended.status == 0, ended.err
        await view(page, "problems", lambda found: "entity_storage/tabs" not in problems(found))
        assert [await balance(node, guest) for guest in "abcd"] == [1] * 4


@pytest.mark.slow
async def test_hanging_reminder_is_reported_as_overdue(server, tmp_path):
    released = asyncio.Event()

    class Hanging(Tabs):
        @reminder(Close)
        async def close(self, close, ctx):
            await released.wait()

    async with Node(server.url, realm="shop", agents={"tabs": Hanging()}) as node, opened(tmp_path, server.url) as page:
        await charge(node, "ann", 1, close_in_s=0.01)
        assert (await problem(page, "entity_overdue/tabs"))["count"] == 1
        released.set()


def test_malformed_statistics_of_an_entity_count_as_absent():
    entity = {"partitions": [1, "2"], "missing_types": "all", "backlog": 10**400, "bucket_full": "yes", "error": 3}
    services = read_services((), [json.dumps({"id": "1", "name": "tabs", "data": {"entity": entity}}).encode()])
    assert services[0].entity == EntityStatistics(partitions=(1,))
    assert not list(copy_problems(services, (), "shop", {}))

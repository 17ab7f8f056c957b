"""A view says when it could not read its source. check_dashboard_timelines.py checks what the page then shows."""

import pytest

from agentbus.demos._temporary_realm import secured
from agentbus.security import Identity
from agentbus.security.realm._permissions import Layout
from harness.nats_server import NatsServer
from harness.waiting import until

from .test_dashboard import opened, quick_rounds, server, view  # noqa: F401 - fixtures

# ruff: noqa: F811

pytestmark = pytest.mark.slow


async def unseen(page, name):
    """Return the reasons that a view gives, or its error."""
    answer = (await page.get(f"/api/{name}?q=a&id=a&agent=a&key=a")).json()
    return answer["error"]["message"] if "error" in answer else " ".join(answer["unseen"])


async def test_each_view_tells_an_observer_what_it_cannot_see(tmp_path):
    async with secured(tmp_path, Layout(realm="shop")) as realm:
        observer = Identity.load(realm.identity("observer", [], role="observer"))
        async with opened(tmp_path, identity=observer) as page:
            await view(page, "nodes", lambda _: page.dashboard.facts.settled)
            views = page.dashboard.views.by_name
            silent = [name for name in views if "Use an operator's identity" not in await unseen(page, name)]
            assert silent == ["problems", "nodes", "jobs"]
            assert not (await view(page, "problems"))["complete"]


async def test_each_view_says_that_the_broker_is_down(tmp_path, server):
    async with opened(tmp_path, server.url) as page:
        await view(page, "problems", lambda shown: shown["complete"])
        assert await unseen(page, "history") == ""
        server.stop()
        await until(lambda: not page.dashboard.facts.node.transport.connected)
        views = page.dashboard.views.by_name
        assert [name for name in views if "broker is not reachable" not in await unseen(page, name)] == ["problems"]


async def test_the_history_says_that_the_broker_has_no_storage(tmp_path):
    broker = NatsServer(tmp_path, jetstream=False).start()
    try:
        async with opened(tmp_path, broker.url) as page:
            await view(page, "problems", lambda shown: "History" in shown["unread"])
            assert "History: could not be read" in await unseen(page, "history")
    finally:
        broker.stop(kill=True)

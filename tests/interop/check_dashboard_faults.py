"""How the dashboard's page shows killed nodes, failures and long lists in Chromium. Run it with `make browser`."""

from __future__ import annotations

import re
from contextlib import AsyncExitStack

import pytest
from playwright.async_api import expect

from agentbus import Node
from agentbus.messaging._durable._realm_event_history import HistoryWriter
from agentbus.monitoring._dashboard import Dashboard
from tests.monitoring.dashboard.shop import Billing, Order, Stock, fail
from tests.monitoring.dashboard.test_failures import MECHANIC, PERSIAN
from tests.monitoring.dashboard.test_killed_nodes import home, start_copy  # noqa: F401

from .check_dashboard import PHONE, browser_page, check_accessibility, follow, server  # noqa: F401

pytestmark = pytest.mark.timeout(300)


@pytest.fixture
async def shop(server, tmp_path):  # noqa: F811
    """A node and its dashboard. No page is open yet."""
    async with Node(server.url, realm="shop") as node, Dashboard(node, folder=tmp_path) as dashboard:
        yield node, dashboard


async def test_cards_follow_a_kill_a_restart_and_a_fix(server, shop):  # noqa: F811
    node, dashboard = shop
    async with browser_page() as page, AsyncExitStack() as stack:
        main = page.locator("main")
        killed, _, _ = [await start_copy(stack, server.url) for _ in range(3)]
        await killed.abort()
        await page.goto(dashboard.link)
        await expect(page.locator(".problem.bad")).to_contain_text(re.compile(f"{killed.name} has vanished.*Between"))
        await follow(page, "Nodes")
        await expect(page.locator(".tile.bad .chip")).to_have_text("stock (lost)")
        await start_copy(stack, server.url)
        await expect(page.locator(".tile.bad")).to_have_count(0)
        await follow(page, "Problems")
        await expect(page.locator(".problem.warn")).to_contain_text("started again")
        await follow(page, "started again", "main")
        await expect(page.locator(".entries")).to_contain_text(killed.name)

        await follow(page, "Problems")
        async with Node(server.url, realm="shop", agents=[Billing()], drain_s=0.1):
            await node.publish(Order(item="oars"), durable=True)
            await expect(main).to_contain_text(re.compile("billing.invoice fails.*last at.*Fix the error", re.DOTALL))
            await expect(page.locator(".effects")).to_contain_text("1 letter")
        fixed = Billing()
        fixed.fixed = True
        async with Node(server.url, realm="shop", agents=[fixed], drain_s=0.1):
            await node.dead_letters.retry(dashboard.facts.pending.letters[0].number)
            await expect(page.locator(".problem.good")).to_contain_text(
                re.compile("Works again.*succeeded 1 time", re.DOTALL)
            )
            await expect(main).not_to_contain_text("Fix the error")
            await check_accessibility(page)


async def test_text_scrolling_and_the_frame(server, shop):  # noqa: F811
    node, dashboard = shop
    async with browser_page() as page, Node(server.url, realm="shop", agents=[Stock()], drain_s=0.1):
        await fail(node, f"{PERSIAN} {MECHANIC} ad\u200dmin \u202egpj.exe \u2066")
        for number in range(80):
            node.bus.shared(HistoryWriter).add("refusal", agent=f"agent{number}")
        await page.goto(dashboard.link)
        await expect(page.locator(".error").first).to_contain_text(
            f"{PERSIAN} {MECHANIC} ad\\u200dmin \\u202egpj.exe \\u2066"
        )
        await page.goto(f"{dashboard.url}/history?q={PERSIAN} {MECHANIC}")
        await expect(page.locator(".entries tbody tr")).to_have_count(1)

        await follow(page, "History")
        row = page.get_by_role("link", name="agent20")
        await row.scroll_into_view_if_needed()
        await page.evaluate("new Promise(requestAnimationFrame)")
        position = await page.evaluate("scrollY")
        assert position > 1000
        await row.click()
        await expect(page.locator("h1")).to_have_text("agent20")
        for come_back in (page.go_back, page.reload):
            await come_back()
            await expect(row).to_be_in_viewport()
            assert await page.evaluate("scrollY") == position

        await page.set_viewport_size(PHONE)
        await page.reload()
        await expect(page.locator("nav [aria-current]")).to_have_text("History")
        await page.evaluate("scrollTo(0, 0)")
        await expect(page.locator("nav [aria-current]")).to_be_in_viewport()
        assert (await page.locator("header").bounding_box())["height"] < 110
        await check_accessibility(page)

        await page.goto(f"{dashboard.url}/no/such/view")
        await check_accessibility(page)
        await page.get_by_role("link", name="list of problems").click()
        await expect(page.locator("h1")).to_have_text("Problems")

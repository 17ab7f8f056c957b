"""The search, the timelines and the failed work in Chromium. See check_dashboard.py."""

from __future__ import annotations

import re
from contextlib import asynccontextmanager

import pytest
from playwright.async_api import expect

from agentbus import Node
from agentbus.monitoring._dashboard import Dashboard
from harness.waiting import until
from tests.monitoring.dashboard.orders import SECRET, Accounts, Checkout, Mailer, confirm_orders, pay, sell

from .check_dashboard import HOSTILE, browser_page, check_view, confirm, follow, server  # noqa: F401 - fixture

# ruff: noqa: F811

pytestmark = pytest.mark.timeout(300)


@asynccontextmanager
async def shop_page(server, folder, *agents):
    async with (
        browser_page() as page,
        Node(server.url, realm="shop", name="shop-1", agents=agents, drain_s=0.1) as shop,
        Node(server.url, realm="shop", name="dashboard") as node,
        Dashboard(node, folder=folder) as dashboard,
    ):
        await page.goto(dashboard.link)
        await expect(page.locator("h1")).to_have_text("Problems")
        yield page, shop


async def find(page, text):
    await page.locator("header").get_by_role("searchbox").click()
    await page.keyboard.press("Control+A")
    await page.keyboard.insert_text(text)
    await page.keyboard.press("Enter")


async def test_from_an_orders_id_to_its_failed_step_and_a_retry_in_at_most_four_clicks(server, tmp_path):
    checkout = Checkout()
    async with shop_page(server, tmp_path, checkout) as (page, shop):
        await sell(shop, "A-17", "boat")
        await expect(page.locator(".problem")).to_contain_text("Turns of checkout.sell have failed")
        await page.locator(".problem h2 a").click()
        await expect(page.locator("h1")).to_have_text("Turn A-17")
        await check_view(page, "timeline", "KeyError: 'boat'")
        await follow(page, "Problems")
        await expect(page.locator("h1")).to_have_text("Problems")

        checkout.fixed = True
        await page.evaluate("window.clicks = 0; addEventListener('click', () => window.clicks++)")
        await find(page, " A-17 ")
        steps = page.locator(".timeline tr", has=page.get_by_role("cell", name="step", exact=True))
        await expect(steps).to_have_text([re.compile("charge.*done"), re.compile("ship.*failed.*KeyError")])
        await expect(page.locator("main")).to_contain_text('"item": "boat"')
        await page.get_by_role("button", name="Retry", exact=True).click()
        await page.get_by_role("dialog").get_by_role("button", name="Retry").click()
        await expect(page.locator(".outcome")).to_have_text("completed")
        await expect(steps.last).to_have_text(re.compile("ship.*done"))
        assert await page.evaluate("window.clicks") <= 4
        assert (checkout.charges, checkout.shipped) == (1, ["boat"])
        assert SECRET not in await page.content()
        await page.go_back()
        await expect(page.locator("h1")).to_have_text("Problems")


async def test_an_id_with_a_space_is_found_and_no_list_is_called_empty_without_the_broker(server, tmp_path):
    async with shop_page(server, tmp_path, Checkout()) as (page, shop):
        await sell(shop, "pad ", "oars")
        await find(page, "pad ")
        await expect(page.locator("h1")).to_have_text("Turn pad")
        await follow(page, "Failed work")
        await expect(page.locator("main .empty")).to_contain_text("There are no dead letters")
        server.stop()
        for name in ("Failed work", "Broker", "Jobs", "Turns", "Conversations", "Approvals"):
            await follow(page, name)
            await expect(page.locator("h1")).to_have_text(name)
            await expect(page.locator("main")).to_contain_text("cannot be read now")
            await expect(page.locator("main .empty")).to_have_count(0)


async def test_sleeping_turn_is_listed_and_cancelled_and_a_dialog_closes_after_back(server, tmp_path):
    async with shop_page(server, tmp_path, Checkout()) as (page, shop):
        for number, item in enumerate(("oars", "boat", "oars", "preorder", "endless", "oars"), 14):
            await sell(shop, f"A-{number}", item)
        await follow(page, "Turns")
        await expect(page.locator(".filters .count")).to_have_text(["6", "1", "1", "1", "3"])
        await check_view(page, "turns", "checkout.sell")
        await follow(page, "Waiting", "main")
        await expect(page.locator("tbody tr")).to_have_count(1)
        await follow(page, "A-17", "main")
        await check_view(page, "", re.compile(r"900 s.*waiting.*due in 1\d min"))
        await page.get_by_role("button", name="Cancel turn").click()
        await expect(page.get_by_role("dialog")).to_be_visible()
        await page.go_back()
        await expect(page.get_by_role("dialog")).to_be_hidden()
        await page.go_forward()
        await confirm(page, "Cancel turn", "Cancel this turn permanently?")
        await expect(page.locator(".outcome")).to_have_text("cancelled")

        await sell(shop, "<b>1</b>", HOSTILE)
        await find(page, "<b>1</b>")
        await expect(page.locator(".outcome")).to_contain_text("<img src=x")
        assert await page.locator("main img, main b").count() == 0
        await page.get_by_text("More options").click()
        await check_view(page, "", "--as-new")
        await confirm(page, "Dismiss", "Remove this turn from the list permanently?")
        await expect(page.locator(".outcome")).to_contain_text("failed, not listed")
        await find(page, "A-99")
        await check_view(page, "", "No stored turn, request, key or dead letter has this id")


async def test_blocked_key_has_one_card_that_names_it(server, tmp_path):
    async with shop_page(server, tmp_path, Accounts()) as (page, shop):
        await pay(shop, "A-17", 1200, -5, 300)
        await expect(page.locator(".problem")).to_contain_text("The key A-17 of accounts is blocked")
        await page.locator(".problem h2 a").click()
        await expect(page.locator("main")).to_contain_text(re.compile('"cents": "1200".*nudge.*in 59 min', re.DOTALL))
        await check_view(page, "key", "blocks this key")
        await confirm(page, "Skip", "Turn this work into a dead letter")
        await expect(page.locator("main")).to_contain_text('"cents": "1500"')
        await follow(page, "dead letter 1", "main")
        await expect(page.locator("main")).to_contain_text("Key A-17")


async def test_one_letter_is_found_in_a_group_of_131(server, tmp_path):
    mailer = Mailer()
    async with shop_page(server, tmp_path, Checkout(), mailer) as (page, shop):
        await confirm_orders(shop, 131)
        for order in ("A-15", "A-17"):
            await sell(shop, order, "boat")
        await follow(page, "Failed work")
        await check_view(page, "dead-letters", "131 dead letters and 2 failed turns")
        search = page.locator("main").get_by_role("searchbox")
        await search.fill("mailer.confirm")
        await search.press("Enter")
        for number in (1, 2):
            await expect(page.locator(".pager")).to_contain_text(f"Page {number} of 3")
            await follow(page, "Older", "main")
        await expect(page.locator("tbody tr")).to_have_count(31)
        await search.fill("B-042")
        await search.press("Enter")
        await expect(page.locator("tbody tr")).to_have_count(1)
        await follow(page, re.compile(r"Letter \d+"), "main")
        await check_view(page, "", '"order": "B-042"')
        mailer.fixed = True
        await confirm(page, "Retry", "Deliver dead letter")
        await until(lambda: mailer.sent == ["B-042"])
        await find(page, "B-043")
        await expect(page.locator("main")).to_contain_text('"order": "B-043"')
        await confirm(page, "Drop", "permanently?")
        await follow(page, "Failed work")
        await expect(page.locator("main")).to_contain_text("129 dead letters")

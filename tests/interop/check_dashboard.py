"""The dashboard's page in Chromium, with a real network behind it. Run it with `make browser`.

With `SCREENSHOTS=docs/images`, the tests also write the pictures of the guide and of the README. `PHONE_SCREENSHOTS`
names a folder for a picture of each view at the width of a phone.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sys
from argparse import Namespace
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.async_api import async_playwright, expect

from agentbus import Node
from agentbus.bidding._job_records import JobRecords
from agentbus.cli.commands._dashboard import _approval_options
from agentbus.messaging._durable._realm_event_history import HistoryWriter
from agentbus.monitoring._dashboard import Dashboard
from harness.nats_server import NatsServer
from tests.monitoring.dashboard.couriers import couriers, offer, trade
from tests.monitoring.dashboard.shop import fail, troubled_shop

AXE = Path(__file__).parents[2] / ".venv-browser/node_modules/axe-core/axe.min.js"
RULES = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"]
DESKTOP, PHONE = {"width": 1280, "height": 760}, {"width": 375, "height": 740}
HOSTILE = '<img src=x onerror="document.title=1"><b>\x1b[31m\u202e'
expect.set_options(timeout=40_000)


@asynccontextmanager
async def browser_page():
    offline = ["--disable-background-networking", "--disable-component-update", "--no-proxy-server"]
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=offline)
        page = await browser.new_page(viewport=DESKTOP, has_touch=True)
        errors = []
        page.on("pageerror", errors.append)
        yield page
        await browser.close()
    assert errors == []


async def screenshot(page, name):
    if (folder := os.environ.get("SCREENSHOTS")) and name:
        height = min(await page.evaluate("document.body.offsetHeight"), 900)
        clip = {"x": 0, "y": 0, "width": page.viewport_size["width"], "height": height}
        await page.screenshot(path=f"{folder}/dashboard-{name}.png", full_page=True, clip=clip)


async def check_accessibility(page):
    if not await page.evaluate("'axe' in window"):
        await page.evaluate(AXE.read_text())
    found = await page.evaluate("tags => axe.run({runOnly: tags, resultTypes: ['violations']})", RULES)
    assert [(rule["id"], [node["html"] for node in rule["nodes"]][:3]) for rule in found["violations"]] == [], page.url
    assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth"), page.url


async def check_view(page, name, text):
    """Check a view on a desktop in the light theme, and on a phone in the dark theme."""
    await expect(page.locator("main")).to_contain_text(text)
    await screenshot(page, name)
    await check_accessibility(page)
    await page.locator("#theme").click()
    await page.set_viewport_size(PHONE)
    await check_accessibility(page)
    if name == "problems":
        await screenshot(page, "phone")
    if folder := os.environ.get("PHONE_SCREENSHOTS"):
        await page.screenshot(path=f"{folder}/{Path(urlsplit(page.url).path).name or name}.png", full_page=True)
    await page.set_viewport_size(DESKTOP)
    await page.locator("#theme").click()


async def follow(page, name, within="nav"):
    await page.locator(within).get_by_role("link", name=name).first.press("Enter")


async def confirm(page, button, question):
    """Use a control with the keyboard alone."""
    await page.locator("main").get_by_role("button", name=button).first.press("Enter")
    await expect(page.get_by_role("dialog")).to_contain_text(question)
    await check_accessibility(page)
    await page.keyboard.press("Tab")
    await page.keyboard.press("Enter")


@pytest.fixture
def server(tmp_path):
    running = NatsServer(tmp_path).start()
    yield running
    running.stop(kill=True)


@pytest.mark.timeout(600)
async def test_each_view_and_control(server, tmp_path, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "shop-1.example.org")  # The name appears in a picture.
    options = _approval_options(Namespace(modules=[], descriptors=[], proto=[], identity=None, key="", enrolment=""))
    async with browser_page() as page, Node(server.url, realm="shop", name="dashboard") as node:
        async with Dashboard(node, folder=tmp_path) as dashboard:
            await page.goto(dashboard.link)
            assert page.url == f"{dashboard.url}/"
            assert await page.evaluate("document.cookie") == ""
            await expect(page.locator("main")).to_contain_text("All is well.")
            await check_accessibility(page)
        await expect(page.get_by_role("alert")).to_contain_text("server does not answer")

        async with troubled_shop(server.url) as shop:
            options["signer"] = shop.anna, b""
            async with Dashboard(node, folder=tmp_path, **options) as dashboard:
                # A notification's link is opened from another site, so the first request has no cookie.
                await page.goto(f"data:text/html,<a href='{dashboard.url}/?problem=vanished/back-2'>open</a>")
                await page.get_by_role("link").click()
                await expect(page.locator(".wanted")).to_contain_text("back-2 has vanished")
                await follow(page, "Problems")
                await check_view(page, "problems", "again and again")
                await look_at_views(page)
                await use_controls(page, shop)
                await show_hostile_text(page, shop)
                server.kill()
                await expect(page.get_by_role("alert")).to_contain_text("The broker is not reachable")
                await expect(page.locator("#age")).to_contain_text(re.compile(r"Facts are \d+ s old"))
                await follow(page, "Problems")
                await expect(page.locator("main.stale .current")).to_contain_text("The broker is not reachable")
                await check_view(page, "stale", "Start the servers")


async def look_at_views(page):
    await follow(page, "Broker")
    await check_view(page, "broker", "dashboard_shop.Parcel")
    await expect(page.locator("main")).to_contain_text("agentbus_shop_log")
    await follow(page, "Nodes")
    await expect(page.locator(".process").first).to_contain_text(re.compile(r"CPU[\d.]+ %Memory[\d,.]+ MiB"))
    await check_view(page, "nodes", "labels (given up)")
    await follow(page, "Conversations")
    await check_view(page, "conversations", "of 3.5 cents")
    await follow(page, "bert", "main")
    await check_view(page, "", "A conversation of")
    await follow(page, re.compile(r"\d\d:\d\d"), "main")
    await check_view(page, "turn", "assistant asks stock")
    await expect(page.locator(".waterfall .badge")).to_have_text(["model", "tool", "model"])
    await follow(page, "History")
    await page.locator("main").get_by_role("searchbox").fill("assistant")
    await page.keyboard.press("Enter")
    await expect(page.locator("main")).not_to_contain_text("shipping")
    await expect(page.locator("main")).to_contain_text("session cleo")
    await screenshot(page, "history")
    await page.locator("main").get_by_role("searchbox").fill("back-1 lookuperror")
    await page.keyboard.press("Enter")
    await expect(page.locator("main")).not_to_contain_text("session cleo")
    await page.reload()
    await page.get_by_text("Traceback").first.press("Enter")
    await check_view(page, "", "no shelf for sail")
    await expect(page.locator("pre").first).to_be_visible()  # An open traceback survives the updates.
    await follow(page, "stock", "main")
    await read_chart(page)
    await check_view(page, "agent", "Knows what is in the warehouse")


async def read_chart(page):
    """Move the cursor of a chart with the keyboard, a finger and the mouse."""
    await follow(page, "15 min", "main")
    await expect(page.locator(".ranges [aria-current]")).to_have_text("15 min")
    chart = page.get_by_role("slider", name="Messages a second")
    await expect(chart).to_have_attribute("aria-valuemax", re.compile(r"[3-9]|\d\d"))
    await chart.press("Home")
    await chart.press("ArrowRight")
    await expect(chart).to_have_attribute("aria-valuenow", "1")
    await expect(chart).to_have_attribute("aria-valuetext", re.compile(r"[\d.]+, \d\d:\d\d:\d\d, mean of \d+ s"))
    await chart.tap(position={"x": 20, "y": 50})
    await expect(chart).to_have_attribute("aria-valuenow", "0")
    await chart.hover(position={"x": (await chart.bounding_box())["width"] - 2, "y": 50})
    await expect(chart).not_to_have_attribute("aria-valuenow", "0")
    await expect(chart.locator("circle")).to_have_count(1)
    await chart.blur()


async def use_controls(page, shop):
    await follow(page, "Failed work")
    await check_view(page, "", "3 dead letters")
    await follow(page, "List the letters", "main")
    await check_view(page, "", "Letter 1")
    await follow(page, "Letter 1", "main")
    await check_view(page, "", '"item": "oars"')
    await expect(page.locator("pre").last).to_contain_text("in invoice")
    await follow(page, "Failed work")
    await expect(page.locator("main")).to_contain_text("List the letters")
    await page.locator("main").get_by_role("searchbox").fill("oars")
    await page.keyboard.press("Enter")
    shop.billing.fixed = True
    await confirm(page, "Retry 2", "Deliver 2 dead letters again?")
    await expect(page.get_by_role("status")).to_contain_text("Retried 2 dead letters")
    await follow(page, "Failed work")
    await confirm(page, "Drop 1", "Delete 1 dead letter permanently?")
    await expect(page.locator("main")).to_contain_text("There are no dead letters")
    assert shop.billing.billed == ["oars", "oars"]
    await follow(page, "Approvals")
    await page.reload()
    await check_view(page, "approvals", '{"to": "bert", "cents": ')
    await page.get_by_role("button", name="Approve").press("Enter")
    await page.get_by_role("dialog").get_by_role("button", name="Approve").press("Enter")
    assert (await shop.refund).cents == 4000
    await follow(page, "Turns")
    await follow(page, shop.turn, "main")
    await confirm(page, "Cancel turn", "Cancel this turn permanently?")
    await expect(page.locator(".outcome")).to_have_text("cancelled")


async def show_hostile_text(page, shop):
    await fail(shop.client, HOSTILE + "x" * 500_000)
    shop.client.bus.shared(HistoryWriter).add("tool_failure", agent=HOSTILE, name=HOSTILE + "y" * 10**5, stack=HOSTILE)
    for name in ("Problems", "History"):
        await follow(page, name)
        await expect(page.locator("h1")).to_have_text(name)
        await expect(page.locator("main")).to_contain_text(
            '<img src=x onerror="document.title=1"><b>\\x1b[31m\\u202eyyy'
        )
        assert await page.locator("main img, main b").count() == 0
        assert await page.evaluate("document.documentElement.scrollWidth <= innerWidth")


@pytest.mark.timeout(300)
async def test_the_view_of_jobs(server, tmp_path):
    async with (
        browser_page() as page,
        Node(server.url, realm="shop", name="checkout") as buyer,
        Dashboard(buyer, folder=tmp_path) as dashboard,
    ):
        await page.goto(dashboard.link)
        await expect(page.locator("h1")).to_have_text("Problems")
        await follow(page, "Jobs")
        await expect(page.locator("main")).to_contain_text("No agent bids for jobs")
        bike = page.get_by_role("row", name="bike").get_by_role("cell")
        async with Node(server.url, realm="shop", agents=couriers(), drain_s=0.1):
            await expect(bike).to_have_text(["bike", "cooperative", "0%", "\N{EN DASH}", "0"])
            await trade(buyer)
            held = asyncio.create_task(offer(buyer, 1, held=True))
            await expect(bike.last).to_have_text("1")
            await expect(page.locator(".prices circle")).to_have_count(148)
            await expect(page.locator(".prices svg .failed")).to_have_count(2)
            await expect(bike.nth(2)).to_have_text(f"{await page.locator('circle.series-0').count() / 148:.0%}")
            await expect(page.locator(".failed-jobs li").last).to_contain_text("NoBids")
            await check_view(page, "jobs", "hybrid 0.5")
            held.cancel()
        await expect(bike.nth(1)).to_have_text("no reply")

        decisions = buyer.bus.shared(JobRecords).decisions
        decisions.note(buyer.log, (HOSTILE, 1, 1), "checkout", "not done", ("type", "reason"), (HOSTILE, HOSTILE * 9))
        await page.locator("main").get_by_role("searchbox").fill("IMG")
        await page.keyboard.press("Enter")
        await expect(page.locator("main")).not_to_contain_text("Delivery")
        await check_view(page, "", "<img src=x")
        assert await page.locator("main img, main b").count() == 0


@pytest.mark.extended
@pytest.mark.timeout(600)
async def test_the_healing_demo_shows_a_fault_from_detection_to_healing():
    size = (
        ["--agents", "8", "--fault", "lie,kill"]
        if "SCREENSHOTS" in os.environ
        else ["--secure", "--agents", "4", "--fault", "kill"]
    )
    command = [sys.executable, "-m", "agentbus", "demo", "heal", "--dashboard", "--json", *size]
    async with browser_page() as page:
        demo = await asyncio.create_subprocess_exec(*command, stdout=-1, stderr=-1)
        try:
            await page.goto(re.search(r"http\S+", (await demo.stderr.readline()).decode())[0])
            killed = page.locator(".tile", has_text="by the demo: kill").first
            await expect(killed).to_contain_text(re.compile("detected.*agreed.*healing"), timeout=400_000)
            await screenshot(page, "healing")
            await expect(killed).to_contain_text(re.compile("agreed.*healed"))
            await check_accessibility(page)
        finally:
            if demo.returncode is None:
                demo.terminate()
            await demo.communicate()

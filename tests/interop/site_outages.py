"""A site and its hub publish durable events while the uplink is down. The servers are real."""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from agentbus import Agent, Context, Message, Node, on
from harness.site_network import SiteNetwork
from harness.waiting import poll_until

AT_HUB = 100
CATCH_UP_S = 120.0


class Sale(Message, package="tests.sites"):
    key: str


class Books(Agent):
    def __init__(self, handled: Counter[str]) -> None:
        self._handled = handled

    @on(Sale, durable="books")
    async def book(self, sale: Sale, ctx: Context) -> None:
        self._handled[sale.key] += 1


async def sell(node: Node, word: str, count: int) -> None:
    """Publish events with distinct keys, 100 at a time."""
    for first in range(0, count, 100):
        sales = (Sale(key=f"{word}{number}") for number in range(first, min(first + 100, count)))
        await asyncio.gather(*(node.publish(sale, durable=True, timeout_s=30) for sale in sales))


@dataclass(frozen=True)
class Outage:
    """The events that the site handled alone, those that a place missed or handled twice, and the time to catch up."""

    alone: int
    lost: int
    twice: int
    catch_up_s: float


async def outage(kind: str, *, secure: bool = False, down_s: float, at_site: int) -> Outage:
    """Publish at both places while the uplink is "cut" or "silent". With "killed", both servers are killed too."""
    site: Counter[str] = Counter()
    hub: Counter[str] = Counter()
    with tempfile.TemporaryDirectory() as folder:
        async with (
            SiteNetwork(folder, secure=secure) as network,
            network.node("hub", "office", agents=[Books(hub)]) as office,
            network.node("north", "till", agents=[Books(site)]) as till,
        ):
            await asyncio.gather(sell(till, "before-site", 1), sell(office, "before-hub", 1))
            await poll_until(lambda: len(site) == len(hub) == 2)
            uplink, began = network.uplinks["north"], time.monotonic()
            (uplink.silence if kind == "silent" else uplink.cut)()
            await asyncio.gather(sell(till, "site", at_site), sell(office, "hub", AT_HUB))
            with suppress(TimeoutError):
                await poll_until(lambda: len(site) >= at_site + 2 and len(hub) >= AT_HUB + 2, max(down_s, 30.0))
            alone = len(site) - 2
            if kind == "killed":
                await asyncio.sleep(down_s / 4)  # Delivery is at least once, so the acknowledgements must be stored.
                for place in ("hub", "north"):
                    network.kill(place)
                    await network.start(place)
            await asyncio.sleep(began + down_s - time.monotonic())
            uplink.restore()
            began, total = time.monotonic(), at_site + AT_HUB + 2
            with suppress(TimeoutError):
                await poll_until(lambda: len(site) == len(hub) == total, CATCH_UP_S + 30)
            catch_up_s = time.monotonic() - began
            await asyncio.sleep(2.0)  # A second copy would arrive now.
    twice = site.total() + hub.total() - len(site) - len(hub)
    return Outage(alone, 2 * total - len(site) - len(hub), twice, catch_up_s)

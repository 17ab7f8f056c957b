"""Sites: durable events across an outage of the uplink, the cost of a site's outbox, and a revocation.

Run ``python -m bench.sites``. It takes two to four minutes, and the outages run at the same time. The servers are real
nats-servers that ``agentbus site`` has configured, and each uplink runs through a proxy on loopback.

In each outage, a site publishes 5,000 durable events and the hub publishes 100, while the uplink is down for 60 s. The
four outages are a closed uplink, a silent uplink, a closed uplink in a realm with identities, and a kill of both
servers after the site has handled its events. No event may be lost or handled twice, and the site must handle its own
events meanwhile. A node that is revoked during an outage is disconnected only after the uplink returns.

Catching up can take almost as long as this outage. Most of that time is a pause that nats-server makes between its
attempts to copy a stream, and the pause grows with the outage. The outbox makes durable events slower than on one
server.
"""

from __future__ import annotations

import asyncio
import io
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass
from statistics import median

from agentbus import Agent, Context, Message, Node, on
from agentbus.observability._log_setup import configure as configure_logs
from harness.site_network import SiteNetwork
from harness.waiting import poll_until

from ._harness.broker import nats_server

DOWN_S = 60.0
AT_SITE, AT_HUB = 5000, 100
TIMED, ROUNDS = 10_000, 3
CATCH_UP_S = 120.0


class Sale(Message, package="bench.sites"):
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


async def outage(kind: str, *, secure: bool = False, down_s: float = DOWN_S, at_site: int = AT_SITE) -> Outage:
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


async def revocation(kind: str, down_s: float = DOWN_S) -> float:
    """Revoke a site's node during an outage. Returns the seconds from the end of the outage to its disconnection."""
    with tempfile.TemporaryDirectory() as folder:
        async with SiteNetwork(folder, secure=True) as network, network.node("north", "till") as till:
            uplink = network.uplinks["north"]
            (uplink.silence if kind == "silent" else uplink.cut)()
            await asyncio.gather(
                network.command("identity", "revoke", "till", "--realm-dir", folder), asyncio.sleep(down_s)
            )
            if not till.transport.connected:
                raise RuntimeError("the node was disconnected although its site was offline")
            uplink.restore()
            began = time.monotonic()
            await poll_until(lambda: not till.transport.connected)
            return time.monotonic() - began


async def handling_times(others: Awaitable[object]) -> tuple[float, float]:
    """Return the median seconds to publish and handle `TIMED` events on one server, and at a linked site.

    The measurement starts when `others` has finished. By then, the hub copies the site's events.
    """
    handled: Counter[str] = Counter()

    async def timed(node: Node, word: str) -> float:
        began, wanted = time.monotonic(), len(handled) + TIMED
        await sell(node, word, TIMED)
        await poll_until(lambda: len(handled) >= wanted, poll_s=0.005)
        return time.monotonic() - began

    with tempfile.TemporaryDirectory() as folder:
        async with (
            nats_server() as url,
            SiteNetwork(folder) as network,
            Node(url, agents=[Books(handled)]) as single,
            network.node("north", "till", agents=[Books(handled)]) as till,
        ):
            await others
            times = [(await timed(single, f"one{n}-"), await timed(till, f"site{n}-")) for n in range(ROUNDS)]
    return median(one for one, _ in times), median(site for _, site in times)


async def measure() -> list[tuple[str, str, str, str, bool]]:
    """Return the measurement, result, reference and bar of each figure, and whether the bar is met."""
    names = ("uplink cut", "uplink silent", "with identities", "both servers killed")
    waiting = asyncio.gather(
        asyncio.gather(outage("cut"), outage("silent"), outage("cut", secure=True), outage("killed")),
        asyncio.gather(revocation("cut"), revocation("silent")),
    )
    one_s, site_s = await handling_times(waiting)
    outages, revocations = await waiting
    rows = [
        (
            f"{AT_SITE:,} + {AT_HUB} events, {DOWN_S:g} s, {name}",
            f"{each.lost} lost, {each.twice} twice, {each.alone:,} handled alone",
            "what was published",
            "none lost, none twice",
            (each.lost, each.twice, each.alone) == (0, 0, AT_SITE),
        )
        for name, each in zip(names, outages, strict=True)
    ]
    catch_up = [each.catch_up_s for each in outages]
    return [
        *rows,
        ("time to catch up", _seconds(catch_up), "prototype 0.5 to 55 s", "<= 120 s", max(catch_up) <= CATCH_UP_S),
        (
            f"{TIMED:,} events published and handled at a site",
            f"{site_s:.2f} s, {site_s / one_s:.2f}x",
            f"one server {one_s:.2f} s",
            "<= 2.5x",
            site_s <= 2.5 * one_s,
        ),
        (
            "revoked node disconnected (cut, silent)",
            _seconds(revocations),
            "prototype 8 s",
            "<= 15 s",
            max(revocations) <= 15,
        ),
    ]


def _seconds(values: list[float] | tuple[float, ...]) -> str:
    return ", ".join(f"{value:.1f} s" for value in values)


def main() -> int:
    configure_logs("error")
    with redirect_stdout(io.StringIO()):  # the output of the commands
        rows = asyncio.run(measure())
    print("| measurement | result | reference | required | |\n|---|---|---|---|---|")
    for *cells, met in rows:
        print(f"| {' | '.join(cells)} | {'met' if met else 'MISSED'} |")
    return 0 if all(row[-1] for row in rows) else 1


if __name__ == "__main__":
    sys.exit(main())

"""Requests to a name with two hosts share frames only under sustained traffic, and only if that is no slower."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable

import pytest

from agentbus import Agent, Busy, Context, Message, Node, rpc
from agentbus.approvals import ApprovalDesk, Question, Settle
from agentbus.limits import Limits, Rate
from agentbus.messaging._requests._frame_sharing import FrameSharing
from agentbus.messaging._requests._request_call import RequestCall
from agentbus.runtime._requests import _sharing_advice
from agentbus.testing import Simulation

WIDTH = 32
WARM_UP = 10


class Page(Message, package="sharing"):
    number: int = 0


class Poster(Message, package="sharing"):
    number: int = 0


class Card(Message, package="sharing"):
    number: int = 0


class Printer(Agent):
    work_s = 0.0
    poster_s = 0.06
    busy = False

    def __init__(self) -> None:
        self.numbers: list[int] = []

    @rpc(Page, Page)
    async def page(self, page: Page, ctx: Context) -> Page:
        self.numbers.append(page.number)
        if self.work_s:
            await asyncio.sleep(self.work_s)
        if self.busy:
            raise Busy("out of paper")
        return page

    @rpc(Poster, Poster, concurrency=1000)
    async def poster(self, poster: Poster, ctx: Context) -> Poster:
        await asyncio.sleep(self.poster_s)
        return poster

    @rpc(Card, Card, mailbox=WIDTH - 4)
    async def card(self, card: Card, ctx: Context) -> Card:
        self.numbers.append(card.number)
        return card


class Shop:
    """A caller, and two hosts of the name ``printer``."""

    def __init__(self, sim: Simulation, caller: Node, printers: list[Printer]) -> None:
        self.sim = sim
        self.caller = caller
        self.printers = printers
        self.frames = Counter[type]()
        for kind in (Page, Poster, Card):
            subject = f"*.to.printer.sharing-{kind.__name__}"
            caller.transport.subscribe(subject, lambda *_, kind=kind: self.frames.update([kind]))

    def ask(self, message: Message, **options) -> asyncio.Future:
        return asyncio.ensure_future(self.caller.request(message, type(message), to="printer", **options))

    async def burst(self, kind: type = Page, size: int = WIDTH, **options) -> int:
        """Send requests at once, check their replies, and return the number of their frames."""
        before = self.frames[kind]
        replies = await asyncio.gather(*(self.ask(kind(number=number), **options) for number in range(size)))
        assert [reply.number for reply in replies] == list(range(size))
        return self.frames[kind] - before

    async def warm_up(self, **options) -> None:
        frames = [await self.burst(**options) for _ in range(WARM_UP)]
        assert frames[:5] == [WIDTH] * 5
        assert frames[-1] == 1

    def set_work(self, work_s: float) -> None:
        for printer in self.printers:
            printer.work_s = work_s

    def handled(self) -> int:
        return sum(len(printer.numbers) for printer in self.printers)


def run(scenario: Callable[[Shop], Awaitable[None]], hosts: str = "ab", **options) -> None:
    async def main(sim: Simulation) -> None:
        printers = [Printer() for _ in hosts]
        for name, printer in zip(hosts, printers, strict=True):
            await sim.node(name, agents=[printer], **options)
        await scenario(Shop(sim, await sim.node("caller"), printers))

    Simulation().run(main)


@pytest.fixture
def small_mailboxes_share(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a small mailbox stand for a large one that other callers have almost filled."""
    monkeypatch.setattr(_sharing_advice, "MIN_MAILBOX", 0)


@pytest.mark.slow
def test_sustained_quick_requests_share_frames_and_reach_both_hosts() -> None:
    async def scenario(shop: Shop) -> None:
        await shop.warm_up()
        assert {await shop.burst() for _ in range(40)} == {1}
        assert all(len(printer.numbers) > shop.handled() / 3 for printer in shop.printers)
        assert await shop.burst(size=640) == 64
        assert await shop.burst(size=640) == 10

    run(scenario)


def test_burst_after_a_pause_is_split() -> None:
    async def scenario(shop: Shop) -> None:
        for _ in range(3):
            await shop.warm_up()
            await asyncio.sleep(0.06)

    run(scenario)


def test_light_traffic_is_split() -> None:
    async def scenario(shop: Shop) -> None:
        for _ in range(2 * WARM_UP):
            assert await shop.burst(size=4) == 4
            await asyncio.sleep(0.01)

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("work_s", "shared_bursts"), [(0.1, 1), (0.002, 1), (0.0003, 2)])
def test_handlers_that_turn_slow_get_split_batches(work_s: float, shared_bursts: int) -> None:
    async def scenario(shop: Shop) -> None:
        await shop.warm_up()
        shop.set_work(work_s)
        frames = [await shop.burst() for _ in range(shared_bursts + 4)]
        assert frames[shared_bursts:] == [WIDTH] * 4
        shop.set_work(0.0)
        for _ in range(2):  # The hosts report the time of their handlers once a second.
            await asyncio.sleep(1)
            frames = [await shop.burst() for _ in range(2 * WARM_UP)]
        assert 1 in frames

    run(scenario)


@pytest.mark.slow
def test_sharing_settles_on_splitting_if_the_hosts_are_the_bottleneck() -> None:
    async def scenario(shop: Shop) -> None:
        shop.set_work(0.0003)
        frames = [await shop.burst(size=12) for _ in range(180)]
        assert min(frames[:80]) == 1
        assert set(frames[80:]) == {12}

    run(scenario)


@pytest.mark.slow
def test_slow_method_is_split_while_a_quick_method_shares_frames() -> None:
    async def scenario(shop: Shop) -> None:
        await shop.warm_up()
        posters = []
        for _ in range(30):
            posters += [shop.ask(Poster()) for _ in range(WIDTH)]
            assert await shop.burst() <= 2
            await asyncio.sleep(0.005)
        await asyncio.gather(*posters)
        assert shop.frames[Poster] == len(posters)

    run(scenario)


@pytest.mark.slow
def test_silent_host_ends_sharing_and_the_other_host_takes_over() -> None:
    async def scenario(shop: Shop) -> None:
        await shop.warm_up()
        shop.sim.freeze("b")
        calls = []
        for _ in range(20):
            before = shop.frames[Page]
            calls += [shop.ask(Page(), timeout_s=1) for _ in range(WIDTH)]
            await asyncio.sleep(0.01)
        assert shop.frames[Page] - before == WIDTH
        shop.sim.crash("b")
        await asyncio.gather(*calls, return_exceptions=True)
        assert 1 in [await shop.burst() for _ in range(2 * WARM_UP)]

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("timeout_s", [None, 1.0])
@pytest.mark.usefixtures("small_mailboxes_share")
def test_shared_frame_that_overflows_a_mailbox_fails_no_request(timeout_s: float | None) -> None:
    async def scenario(shop: Shop) -> None:
        frames = [await shop.burst(Card, timeout_s=timeout_s) for _ in range(30)]
        assert frames.count(WIDTH) == 29
        assert shop.handled() == 30 * WIDTH

    run(scenario)


@pytest.mark.usefixtures("small_mailboxes_share")
def test_repeated_request_has_its_original_content() -> None:
    async def scenario(shop: Shop) -> None:
        for _ in range(WARM_UP):
            card = Card(number=1)
            calls = [shop.ask(card) for _ in range(WIDTH)]
            await asyncio.sleep(0)
            card.number = 2
            assert {reply.number for reply in await asyncio.gather(*calls)} == {1}
        assert shop.frames[Card] < WARM_UP * WIDTH

    run(scenario)


def test_handler_that_raises_busy_is_not_repeated() -> None:
    async def scenario(shop: Shop) -> None:
        await shop.warm_up()
        for printer in shop.printers:
            printer.busy = True
        errors = await asyncio.gather(*(shop.ask(Page()) for _ in range(WIDTH)), return_exceptions=True)
        assert all(isinstance(error, Busy) for error in errors)
        assert shop.handled() == (WARM_UP + 1) * WIDTH

    run(scenario)


@pytest.mark.usefixtures("small_mailboxes_share")
def test_overloaded_hosts_still_reply_busy() -> None:
    async def scenario(shop: Shop) -> None:
        assert [await shop.burst(Card, size=20) for _ in range(WARM_UP)][-1] == 1
        results = await asyncio.gather(*(shop.ask(Card()) for _ in range(400)), return_exceptions=True)
        kinds = Counter(map(type, results))
        assert set(kinds) == {Card, Busy}
        assert shop.handled() == 20 * WARM_UP + kinds[Card]

    run(scenario)


@pytest.mark.parametrize("signed", [False, True])
async def test_only_signed_frames_are_shared_at_a_thousand_requests_a_second(signed: bool) -> None:
    now = 0.0
    sharing = FrameSharing(lambda: now, lambda: True, signed=signed)
    for _ in range(WARM_UP):
        calls = [RequestCall(asyncio.Future(), "a page", 1.0) for _ in range(WIDTH)]
        shared = sharing.may_share(calls, [b""] * WIDTH)
        now += WIDTH / 1000
        for call in calls:
            call.answer("sharing.Page", "printer", b"")
    assert shared is signed


async def test_batches_are_split_while_the_reply_to_a_shared_frame_is_overdue() -> None:
    round_trip_s = 0.002
    now = 0.0
    sharing = FrameSharing(lambda: now, lambda: True, signed=False)

    def send(*, answered: bool) -> bool:
        nonlocal now
        calls = [RequestCall(asyncio.Future(), "a page", 1.0) for _ in range(WIDTH)]
        shared = sharing.may_share(calls, [b""] * WIDTH)
        now += round_trip_s
        for call in calls if answered else ():
            call.answer("sharing.Page", "printer", b"")
        return shared

    for _ in range(WARM_UP):
        send(answered=True)
    assert send(answered=False)
    assert send(answered=False)
    now += round_trip_s
    assert not send(answered=False)


def test_gather_is_split_because_it_cannot_repeat_a_rejected_request() -> None:
    async def scenario(shop: Shop) -> None:
        await shop.warm_up()
        before = shop.frames[Page]
        await asyncio.gather(*(shop.caller.gather(Page(), Page, to=["printer"]) for _ in range(WIDTH)))
        assert shop.frames[Page] - before == WIDTH

    run(scenario)


@pytest.mark.parametrize("limits", [None, Limits(fair=True)])
@pytest.mark.parametrize("timeout_s", [None, 2.0])
def test_slow_burst_after_quick_requests_is_spread_and_handled_once(limits: Limits, timeout_s: float | None) -> None:
    async def scenario(shop: Shop) -> None:
        await shop.warm_up(timeout_s=timeout_s)
        shop.set_work(0.1)
        for printer in shop.printers:
            printer.numbers.clear()
        await shop.burst(timeout_s=timeout_s)
        assert sorted(number for printer in shop.printers for number in printer.numbers) == list(range(WIDTH))
        assert all(0 < len(printer.numbers) <= WIDTH / 2 for printer in shop.printers)

    run(scenario, "abcd", limits=limits)


@pytest.mark.parametrize("limits", [None, Limits(fair=True)])
def test_host_returns_only_the_requests_of_shared_frames(limits: Limits | None) -> None:
    async def scenario(shop: Shop) -> None:
        other = await shop.sim.node("other")
        await shop.warm_up()
        shop.set_work(0.05)
        split = [other.request(Page(number=number), Page, to="printer") for number in range(130)]
        await asyncio.gather(*split, shop.burst())
        assert shop.handled() == (WARM_UP + 1) * WIDTH + 130

    run(scenario, limits=limits)


@pytest.mark.slow
def test_slow_requests_that_start_at_once_suspend_sharing() -> None:
    async def scenario(shop: Shop) -> None:
        for poster_s, bursts, last_frames in [(0.0, WARM_UP, 1), (1.0, 1, 1), (0.0, 3 * WARM_UP, WIDTH)]:
            for printer in shop.printers:
                printer.poster_s = poster_s
            assert [await shop.burst(Poster) for _ in range(bursts)][-1] == last_frames

    run(scenario)


def test_lone_host_handles_a_slow_burst_in_order_before_it_is_probed() -> None:
    async def scenario(shop: Shop) -> None:
        assert {await shop.burst(size=8) for _ in range(WARM_UP)} == {8}
        shop.set_work(0.1)
        await shop.burst()
        assert shop.printers[0].numbers[-WIDTH:] == list(range(WIDTH))

    run(scenario, "a")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "work_s"),
    [
        ({"mailbox": 100}, 0),
        ({"key": "number", "key_scope": "node"}, 0),
        ({"overflow": "drop_oldest"}, 0),
        ({"rate": Rate(per_s=1e6, burst=999)}, 0),
        ({}, 0.0005),
    ],
)
def test_sharing_is_not_tried_if_a_whole_frame_could_be_too_much_for_a_host(options: dict, work_s: float) -> None:
    class Printer(Agent):
        @rpc(Page, Page, **options)
        async def page(self, page: Page, ctx: Context) -> Page:
            await asyncio.sleep(work_s)
            return page

    async def scenario(shop: Shop) -> None:
        for name in "ab":
            await shop.sim.node(name, agents=[Printer()])
        assert {await shop.burst() for _ in range(2 * WARM_UP)} == {WIDTH}

    run(scenario, hosts="")


@pytest.mark.slow
def test_approved_request_is_not_returned_for_a_second_approval() -> None:
    questions: list[Question] = []

    class Desk(Agent, ApprovalDesk):
        def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
            questions.append(question)
            settle(None)
            return lambda: None

    class CarefulPrinter(Printer):
        @rpc(Page, Page, approval="boss")
        async def page(self, page: Page, ctx: Context) -> Page:
            await asyncio.sleep(self.work_s)
            return page

    async def scenario(shop: Shop) -> None:
        for name in "ab":
            shop.printers.append(CarefulPrinter())
            await shop.sim.node(name, agents={f"desk-{name}": Desk(), "printer": shop.printers[-1]})
        await shop.warm_up()
        shop.set_work(0.1)
        await shop.burst()
        assert len(questions) == (WARM_UP + 1) * WIDTH

    run(scenario, hosts="")

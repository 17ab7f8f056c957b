"""A restored backup of a running realm equals a realm that has crashed."""

import asyncio
import secrets
from itertools import count

import pytest

from agentbus import Agent, Message, Node, on, rpc
from agentbus.entities import Entity
from agentbus.messaging._durable._records import _notices, _sweeper
from agentbus.storage import Bucket
from agentbus.storage._backup import _changes, _saving
from agentbus.storage._backup._file import DamagedData
from agentbus.testing import Cluster
from harness.machine_fleet import eventually
from harness.waiting import poll_until, until

from .conftest import back_up, restore

pytestmark = pytest.mark.slow


class Pay(Message, package="tests.running_realm"):
    order: int = 0


class Paid(Message, package="tests.running_realm"):
    order: int = 0


class Ship(Message, package="tests.running_realm"):
    order: int = 0


class Shipped(Message, package="tests.running_realm"):
    order: int = 0
    parcel: str = ""


class Read(Message, package="tests.running_realm"):
    pass


class Orders(Message, package="tests.running_realm"):
    numbers: list[int]


class Book(Entity):
    state = Orders

    @rpc(Read, Orders, key=lambda _: "all")
    async def read(self, _, ctx):
        return ctx.state


class Payments(Book):
    @rpc(Pay, Pay, key=lambda _: "all")
    async def pay(self, pay, ctx):
        ctx.state.numbers.append(pay.order)
        await ctx.publish(Paid(order=pay.order), durable=True)
        return pay


class Deliveries(Book):
    @on(Shipped, key=lambda _: "all")
    async def add(self, shipped, ctx):
        ctx.state.numbers.append(shipped.order)


class Dispatcher(Agent):
    @on(Paid, durable="dispatch", concurrency=8)
    async def dispatch(self, paid, ctx):
        await ctx.request(Ship(order=paid.order), Ship, to="warehouse", timeout_s=120)


class Warehouse(Agent):
    @rpc(Ship, Ship, durable=True, concurrency=8)
    async def ship(self, ship, ctx):
        parcel = await ctx.step("pack", secrets.token_hex, 4)
        await ctx.publish(Shipped(order=ship.order, parcel=parcel), durable=True)
        return ship


def shop():
    return [Payments(), Dispatcher(), Warehouse(), Deliveries()]


async def orders(node, book):
    return sorted((await node.request(Read(), Orders, to=book, timeout_s=120)).numbers)


async def is_drained(node, consumer):
    position = await node.transport.consumer_position(node.streams.log, consumer)
    return not position.unsettled and not position.waiting


def before_snapshot(monkeypatch, suffix, act):
    async def act_and_save(transport, config, *rest, save=_saving._save_with_retries):
        if config["name"].endswith(suffix):
            await act()
        return await save(transport, config, *rest)

    monkeypatch.setattr(_saving, "_save_with_retries", act_and_save)


@pytest.fixture(params=["single", pytest.param("cluster", marks=pytest.mark.extended)])
async def source(request, old):
    if request.param == "single":
        yield old
    else:
        async with Cluster(3) as cluster:
            yield cluster


async def test_shop_under_load_delivers_exactly_its_paid_orders_after_a_restore(source, new, realm, file, monkeypatch):
    numbers = count(1)
    acknowledged = []

    async def pay():
        for order in numbers:
            await node.request(Pay(order=order), Pay, to="payments", timeout_s=120)
            acknowledged.append(order)

    async def take_more_orders():
        wanted = len(acknowledged) + 10
        await until(lambda: len(acknowledged) > wanted, within_s=60)

    before_snapshot(monkeypatch, "_log", take_more_orders)
    async with Node(source.url, realm=realm, agents=shop()) as node, asyncio.TaskGroup() as tasks:
        customers = [tasks.create_task(pay()) for _ in range(2)]
        await eventually(lambda: orders(node, "deliveries"))
        before = {*acknowledged}
        await back_up(source.url, realm, file)
        for customer in customers:
            customer.cancel()
    await restore(new.url, file)
    async with Node(new.url, realm=realm, agents=shop()) as node:
        await node.request(Pay(order=(last := next(numbers))), Pay, to="payments", timeout_s=120)
        paid = await orders(node, "payments")
        assert before <= {*paid} < {*range(last + 1)}
        assert await eventually(lambda: orders(node, "deliveries"), lambda found: {*found} >= {*paid}) == paid
        assert not (await node.transport.stream_state(node.streams.dead)).messages


async def test_event_of_a_later_commit_is_not_restored_and_can_be_published_again(old, new, realm, file, monkeypatch):
    async def pay(order):
        await node.request(Pay(order=order), Pay, to="payments", id=str(order))
        await node.publish(Shipped(order=order), durable=True, id=str(order))

    before_snapshot(monkeypatch, "_log", lambda: pay(2))
    async with Node(old.url, realm=realm, agents=[Payments()]) as node:
        await pay(1)
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm, agents=[Payments(), Deliveries()]) as node:
        await pay(3)
        assert await eventually(lambda: orders(node, "deliveries"), lambda found: 3 in found) == [1, 3]
        assert await orders(node, "payments") == [1, 3]
        await pay(2)
        assert await eventually(lambda: orders(node, "deliveries"), lambda found: 2 in found) == [1, 2, 3]


async def test_buckets_and_dead_letters_are_saved_at_the_moment_of_the_log(old, new, realm, file, monkeypatch):
    async def write(number):
        await bucket.put("key", b"%d" % number)
        await node.publish(Paid(order=number), durable=True)
        await node.transport.store(f"{realm}.dead.letter", b"", message_id=str(number))

    async with Node(old.url, realm=realm) as node:
        bucket = await Bucket.open(node, "early")
        await Bucket.open(node, "late")
        await write(1)
        before_snapshot(monkeypatch, "_late", lambda: write(2))
        before_snapshot(monkeypatch, "_dead", lambda: write(3))
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm) as node:
        assert (await (await Bucket.open(node, "early")).get("key")).value == b"2"
        for stream in (node.streams.log, node.streams.dead):
            assert (await node.transport.stream_state(stream)).messages == 2


async def test_backup_is_incomplete_if_a_dead_letter_leaves_before_its_snapshot(old, realm, file, monkeypatch):
    async with Node(old.url, realm=realm) as node:
        await node.streams.ensure()
        await node.transport.store(f"{realm}.dead.letter", b"", message_id="1")
        before_snapshot(monkeypatch, "_dead", lambda: node.transport.delete_message(node.streams.dead, 1))
        with pytest.raises(DamagedData, match="dead letters were retried or deleted"):
            await back_up(old.url, realm, file)


class RandomPacker(Agent):
    def __init__(self):
        self.may_end = asyncio.Event()
        self.may_end.set()
        self.shipped = []

    @on(Paid, durable="randompacker")
    async def pack(self, paid, ctx):
        await ctx.publish(Shipped(order=paid.order, parcel=secrets.token_hex(4)), durable=True)
        self.shipped.append(paid.order)
        await self.may_end.wait()


@pytest.mark.parametrize("case", ["recorded", "noticed", "removed", "missed"])
async def test_handler_that_runs_during_a_backup_sends_no_other_content_after_the_restore(
    old, new, realm, file, monkeypatch, case
):
    async def start():
        if case == "noticed":  # A busy handler's event is its own record.
            await node.publish(Paid(order=0), durable=True)
            await poll_until(lambda: is_drained(node, consumer))
        packer.may_end.clear()
        await node.publish(Paid(order=1), durable=True)
        await until(lambda: 1 in packer.shipped)

    async def is_removed():
        return not (await node.transport.last(node.streams.seen, f"{realm}.seen.*.calls.>")).body

    async def finish_and_poll(*arguments, poll=_changes._poll_all):
        if not packer.may_end.is_set():
            packer.may_end.set()
            await poll_until(is_removed)
        return await poll(*arguments)

    async def finish():  # The restore then creates a new consumer, which has forgotten the first delivery.
        packer.may_end.set()
        await poll_until(lambda: is_drained(node, consumer))

    before_snapshot(monkeypatch, "_log", finish)
    monkeypatch.setattr(_notices, "BUSY_S", 60.0)
    monkeypatch.setattr(_sweeper, "SWEEP_S", 0.02)
    if case in ("removed", "missed"):
        monkeypatch.setattr(_changes, "_poll_all", finish_and_poll)
    consumer = "randompacker--tests-running_realm-Paid"
    async with Node(old.url, realm=realm, agents={"randompacker": (packer := RandomPacker())}) as node:
        await node.streams.ensure_seen()
        if case == "removed":
            await start()
        else:
            after_snapshot_of_records(monkeypatch, start)
        await back_up(old.url, realm, file)
    await restore(new.url, file)
    async with Node(new.url, realm=realm, agents={"randompacker": RandomPacker(), "deliveries": Deliveries()}) as node:
        await eventually(lambda: is_drained(node, consumer))
        assert (await orders(node, "deliveries")).count(1) == 1


def after_snapshot_of_records(monkeypatch, act):
    async def save_and_act(transport, config, *rest, save=_saving._save_with_retries):
        saved = await save(transport, config, *rest)
        if config["name"].endswith("_seen"):
            await act()
        return saved

    monkeypatch.setattr(_saving, "_save_with_retries", save_and_act)

"""Stored messages are read with the declaration that they were written with, so a later release never misreads them."""

from __future__ import annotations

from typing import Any

import pytest
from google.protobuf.empty_pb2 import Empty

from agentbus import Agent, AgentBusError, Message, on, rpc
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._manual_retry import request_retry
from agentbus.declared._class_parser import number_of
from agentbus.declared._codec import declaration_of
from agentbus.declared._sender_view import as_written
from agentbus.entities import Entity, reminder
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation

from .changes import HARMFUL, HARMLESS, declare, released_as

RENAMED, ADDED = HARMFUL["renamed field"], HARMLESS["added field"]
KEPT = released_as(declare(id=str, body=(str, number_of("text"))), RENAMED.new)
"""The renamed class with the remedy of the errors."""
REMEDY = f"`field(number={number_of('text')})`"
CHANGES = {name: HARMFUL[name] for name in ("renamed field", "renamed field in a list", "new number")} | {
    "added": ADDED
}
each_change = pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)


class Go(Message, package="stored"):
    key: str = ""


def known(message: Any) -> Any:
    message.DiscardUnknownFields()
    return message


async def retry_letters(sim: Simulation, node: Any, **options: bool) -> list[str]:
    """Retry all dead letters, and return the reasons of the letters that exist afterwards."""
    for letter in await node.dead_letters.ls():
        await node.dead_letters.retry(letter.number, **options)
    await sim.sleep(30)
    return [each.reason for each in await node.dead_letters.ls()]


# -- reminders, which an old copy stores after the new release has started ---------------------------------------------


def account(kind: Any, seen: list[Any], value: Any = None, **timing: float) -> Entity:
    """A copy with a `value` stores it."""

    class Account(Entity):
        state = Go

        @rpc(Go, Empty, key="key")
        async def remind(self, _, ctx):
            if value is not None:
                ctx.remind("due", value, **timing)
            elif pending := ctx.reminders.get("due"):
                seen.append(known(pending.message))
            return Empty()

        @reminder(kind)
        async def due(self, message, ctx):
            seen.append(known(message))
            ctx.cancel_reminder("due")

    return Account()


async def start_both(sim: Simulation, old: Entity, new: Entity, store: Any) -> Any:
    """Call `store` for some keys while both copies run, and stop the old copy."""
    await sim.node("old", agents=[old])
    await sim.node("new", agents=[new])
    node = await sim.node("web")
    await sim.sleep(5)
    for key in "abcdefgh":
        await store(node, key)
    await sim.stop("old")
    return node


@each_change
@pytest.mark.parametrize("timing", [{"after_s": 40}, {"every_s": 40}], ids=["single", "series"])
def test_reminder_of_an_old_copy_is_read_or_becomes_a_dead_letter(change, timing):
    seen = []

    async def scenario(sim: Simulation) -> list[str]:
        old, new = account(change.old, [], change.sent, **timing), account(change.new, seen)
        node = await start_both(sim, old, new, lambda node, key: node.request(Go(key=key), Empty, to="account"))
        await sim.sleep(70)
        return [each.reason for each in await node.dead_letters.ls()]

    reasons = Simulation(seed=1).run(scenario)
    assert bool(reasons) == bool(change.cause) != bool(seen)
    assert all(change.cause in each for each in reasons)
    assert all(each == change.expected for each in seen)


def test_reminder_that_was_refused_is_not_listed_as_zero_and_survives_until_the_number_is_kept():
    seen, errors = [], []

    async def scenario(sim: Simulation) -> None:
        old, new = account(RENAMED.old, [], RENAMED.sent, after_s=40), account(RENAMED.new, seen)
        node = await start_both(sim, old, new, lambda node, key: node.request(Go(key=key), Empty, to="account"))
        for key in "abcdefgh":
            try:
                await node.request(Go(key=key), Empty, to="account")
            except AgentBusError as error:
                errors.append(str(error))
        await sim.sleep(70)
        errors.extend(await retry_letters(sim, node))
        assert seen == []
        await sim.stop("new")
        await sim.node("fixed", agents=[account(KEPT, seen)])
        assert await retry_letters(sim, node) == []

    Simulation(seed=1).run(scenario)
    assert {each.body for each in seen} == {"x"}
    assert [REMEDY in each for each in errors] == [True] * 2 * len(seen)


def test_series_that_this_release_cannot_read_is_replaced_by_a_message_with_the_same_bytes():
    new = declare(cents=(int, 1), fee=(int, 2))
    old, seen = released_as(declare(cents=(int, 2), fee=(int, 1)), new), []

    async def scenario(sim: Simulation) -> None:
        async def store(node, key):
            await node.request(Go(key=key), Empty, to="account")

        copies = account(old, [], old(fee=5), every_s=40), account(new, seen, new(cents=5), every_s=40)
        node = await start_both(sim, *copies, store)
        for key in "abcdefgh":
            await store(node, key)
        await sim.sleep(70)

    Simulation(seed=1).run(scenario)
    assert seen == [new(cents=5)] * 8


# -- recorded calls ----------------------------------------------------------------------------------------------------


def till(reply: Any, runs: list[str]) -> Entity:
    class Till(Entity):
        state = Go

        @rpc(Go, type(reply), key="key")
        async def sell(self, request, ctx):
            runs.append(request.key)
            return reply

    return Till()


def worker(work: Any, *, is_turn: bool = False) -> Agent:
    class Worker(Agent):
        @on(Go, durable="work", max_deliver=1)
        async def handle(self, _, ctx):
            await (ctx.request(Go(), Empty, to="worker", id="turn", timeout_s=20) if is_turn else work(ctx))

        @rpc(Go, Empty, durable=True)
        async def turn(self, _, ctx):
            await ctx.step("work", lambda: work(ctx))
            return Empty()

    return Worker()


def bank(kind: Any, seen: list[Any]) -> Agent:
    class Bank(Agent):
        @rpc(kind, Empty)
        async def pay(self, message, ctx):
            assert ctx.idempotency_key  # Reading the key counts as an effect.
            seen.append(known(message))
            return Empty()

    return Bank()


def paying(message: Any, *, fails: bool = False) -> Any:
    async def work(ctx):
        await ctx.request(message, Empty, to="bank")
        if fails:
            raise KeyError("bug")

    return work


@each_change
def test_recorded_call_is_sent_again_only_if_this_release_reads_it(change):
    seen = []

    async def scenario(sim: Simulation) -> list[str]:
        node = await sim.node("web")
        await sim.node("old", agents=[worker(paying(change.sent, fails=True)), bank(change.old, [])])
        await node.publish(Go(), durable=True)
        await sim.sleep(5)
        await sim.stop("old")
        await sim.node("new", agents=[worker(paying(change.new(id="other"))), bank(change.new, seen)])
        (stop,) = await retry_letters(sim, node)
        assert " ".join(str(change.sent).split()) in stop.partition("Recorded:")[2].partition("New:")[0]
        assert change.cause in stop
        return await retry_letters(sim, node, recorded=True)

    reasons = Simulation(seed=1).run(scenario)
    assert seen == ([] if change.cause else [change.expected])
    assert [change.cause in each for each in reasons] == ([True] if change.cause else [])


@pytest.mark.parametrize("is_turn", [False, True])
def test_recorded_call_continues_when_the_number_is_kept(is_turn):
    seen = []

    async def scenario(sim: Simulation) -> None:
        async def release(name, message, **options):
            work = paying(message, **options)
            await sim.node(name, agents=[worker(work, is_turn=is_turn), bank(type(message), seen)])

        node = await sim.node("web")
        await release("old", RENAMED.sent, fails=True)
        await node.publish(Go(), durable=True)
        await sim.sleep(30)
        await sim.stop("old")
        seen.clear()
        await release("new", RENAMED.new(id="k", body="x"))
        await retry_letters(sim, node)
        (reason,) = await retry_letters(sim, node, recorded=True)
        assert REMEDY in reason
        await sim.stop("new")
        await release("fixed", KEPT(id="k", body="x"))
        assert await retry_letters(sim, node, recorded=True) == []

    Simulation(seed=1).run(scenario)
    assert seen == [KEPT(id="k", body="x")]


@each_change
def test_recorded_reply_is_read_or_stops_the_retry(change):
    seen = []

    def asking(kind, *, fails):
        async def work(ctx):
            reply = await ctx.request(Go(key="k"), kind, to="till")
            await ctx.publish(Empty(), durable=True)
            if fails:
                raise KeyError("bug")
            seen.append(known(reply))

        return work

    async def scenario(sim: Simulation) -> list[str]:
        node = await sim.node("web")
        await sim.node("old", agents=[worker(asking(change.old, fails=True)), till(change.sent, [])])
        await node.publish(Go(), durable=True)
        await sim.sleep(5)
        await sim.stop("old")
        await sim.node("new", agents=[worker(asking(change.new, fails=False))])
        return await retry_letters(sim, node)

    reasons = Simulation(seed=1).run(scenario)
    assert seen == ([] if change.cause else [change.expected])
    assert [change.cause in each for each in reasons] == ([True] if change.cause else [])


# -- failed work without a declaration ---------------------------------------------------------------------------------


def reader(kind: Any, form: str, seen: list[Any] | None) -> Agent:
    """Without `seen`, the handler fails."""

    async def read(_, message, ctx):
        if seen is None:
            assert ctx.idempotency_key  # Only a turn with an effect is listed as failed.
            raise KeyError("bug")
        seen.append(known(message))
        return Empty() if form == "turn" else None

    if form == "checkpointed":
        methods = {"read": on(kind, durable="reader")(read), "snapshot": lambda _: b"", "restore": lambda *_: None}
        return type("Reader", (CheckpointedAgent,), methods)()
    if form == "entity":
        return type("Reader", (Entity,), {"state": Go, "read": on(kind, key="id")(read)})()
    decorator = rpc(kind, Empty, durable=True) if form == "turn" else on(kind, durable="reader")
    return type("Reader", (Agent,), {"read": decorator(read)})()


@pytest.mark.parametrize("change", [RENAMED, ADDED], ids=["renamed", "added"])
@pytest.mark.parametrize("form", ["handler", "entity", "checkpointed"])
def test_letter_of_an_earlier_agentbus_is_examined_when_it_is_retried(monkeypatch, form, change):
    seen = []

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("web")
        await sim.node("old", agents=[reader(change.old, form, None)])
        with monkeypatch.context() as earlier:
            earlier.setattr("agentbus.messaging._ports._port_base.declaration_of", lambda _: b"")
            await node.publish(change.sent, durable=True)
        await sim.sleep(60)
        await sim.stop("old")
        await sim.node("new", agents=[reader(change.new, form, seen)])
        for _ in range(2):
            assert [REMEDY in each for each in await retry_letters(sim, node)] == ([True] if change.cause else [])
        if change.cause:
            await sim.stop("new")
            await sim.node("fixed", agents=[reader(KEPT, form, seen)])
            assert await retry_letters(sim, node) == []

    Simulation(seed=1).run(scenario)
    assert seen == [change.expected or KEPT(id="k", body="x")]


@pytest.mark.parametrize("form", ["handler", "entity"])
def test_letter_of_a_plain_client_keeps_the_rules_of_protobuf(form):
    seen = []

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("web")
        await sim.node("old", agents=[reader(RENAMED.old, form, None)])
        subject = node.bus.subjects.durable(RENAMED.new.DESCRIPTOR.full_name)
        await node.bus.transport.store(subject, RENAMED.sent.SerializeToString(), message_id="plain")
        await sim.sleep(60)
        await sim.stop("old")
        await sim.node("new", agents=[reader(RENAMED.new, form, seen)])
        assert await retry_letters(sim, node) == []

    Simulation(seed=1).run(scenario)
    assert seen == [RENAMED.new(id="k")]


@pytest.mark.parametrize("change", [RENAMED, ADDED], ids=["renamed", "added"])
def test_failed_turn_of_an_earlier_agentbus_is_examined_when_it_is_retried(monkeypatch, change):
    seen = []

    async def retry(sim: Simulation, node: Any) -> list[str]:
        finder = await TurnFinder.open(node)
        (turn,) = await finder.failed()
        await request_retry(node, turn.failed)
        await sim.sleep(5)
        return [each.failed.error for each in await finder.failed()]

    async def scenario(sim: Simulation) -> None:
        node = await sim.node("web")
        await sim.node("old", agents=[reader(change.old, "turn", None)])
        with monkeypatch.context() as earlier:
            earlier.setattr("agentbus._turns._durable_rpc.declaration_of", lambda _: b"")
            with pytest.raises(AgentBusError, match="bug"):
                await node.request(change.sent, Empty, to="reader")
        await sim.stop("old")
        await sim.node("new", agents=[reader(change.new, "turn", seen)])
        assert [REMEDY in each for each in await retry(sim, node)] == ([True] if change.cause else [])
        if change.cause:
            await sim.stop("new")
            await sim.node("fixed", agents=[reader(KEPT, "turn", seen)])
            assert await retry(sim, node) == []

    Simulation(seed=1).run(scenario)
    assert seen == [change.expected or KEPT(id="k", body="x")]


def test_view_of_the_sender_has_the_values_of_every_kind_of_field():
    for change in (HARMFUL | HARMLESS).values():
        if declaration := declaration_of(change.old):
            view = as_written(declaration, change.sent.SerializeToString())
            assert [each.name for each, _ in view.ListFields()] == [each.name for each, _ in change.sent.ListFields()]
            assert change.old.FromString(view.SerializePartialToString()) == change.sent


@pytest.mark.parametrize(("declaration", "payload"), [(b"damaged", b""), (declaration_of(Go), b"\x00digest")])
def test_view_of_damaged_data_is_none(declaration, payload):
    assert as_written(declaration, payload) is None

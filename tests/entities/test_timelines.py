"""`read_timeline` shows what happened to one key."""

import pytest

from agentbus import Message, on
from agentbus.entities import Entity, _timeline, read_timeline, reminder
from agentbus.errors import AgentNotFound
from agentbus.testing import Simulation


class Paid(Message, package="key_timelines"):
    order: str
    cents: int = 0


class Shipped(Message, package="key_timelines"):
    order: str


class Nudge(Message, package="key_timelines"):
    text: str = ""


class Orders(Entity):
    state = Paid

    @on(Paid, key="order")
    async def paid(self, paid, ctx):
        if paid.cents < 0:
            raise KeyError("negative")
        if paid.cents == 0:
            raise ConnectionError("the bank is down")
        ctx.state.cents += paid.cents
        ctx.remind("nudge", Nudge(text="ship"), after_s=3600)

    @on(Shipped, key=lambda shipped: shipped.order.lower())
    async def shipped(self, shipped, ctx):
        pass

    @reminder(Nudge)
    async def nudge(self, nudge, ctx):
        raise KeyError("nobody")


def run(scenario):
    async def main(sim):
        await sim.node("shop", agents=[Orders()])
        await scenario(sim, await sim.node("desk"))

    Simulation(seed=1).run(main)


async def pay(sim, node, *payments):
    for order, cents in payments:
        await node.publish(Paid(order=order, cents=cents), durable=True)
    await sim.sleep(120)


def outline(timeline):
    return [(each.kind, each.name, each.status) for each in timeline.entries]


def test_timeline_has_the_state_events_failures_and_reminders_of_one_key_without_a_running_copy():
    async def scenario(sim, desk):
        await pay(sim, desk, ("a b", 5), ("other", 7), ("other", -1), ("a b", -2))
        await sim.stop("shop")
        await pay(sim, desk, ("a b", 1))
        timeline = await read_timeline(desk, "orders", "a b")
        assert (timeline.status, timeline.state, timeline.gaps) == ("busy", Paid(cents=5), ())
        assert [each[::2] for each in outline(timeline)] == [
            ("event", "stored"),
            ("event", "failed"),
            ("failure", timeline.entries[2].status),
            ("event", "waiting"),
            ("reminder", "pending"),
        ]
        first, _, failure, _, nudge = timeline.entries
        assert (first.value, first.node) == (Paid(order="a b", cents=5), "desk")
        assert (failure.name, failure.error) == ("paid", "KeyError: 'negative'")
        assert (nudge.name, nudge.value) == ("nudge", Nudge(text="ship"))
        assert nudge.time_s - first.time_s == pytest.approx(3600, abs=5)

    run(scenario)


def test_failed_reminder_is_a_failure_and_no_longer_pending():
    async def scenario(sim, desk):
        await pay(sim, desk, ("a", 5))
        await sim.skip(3600)
        await sim.sleep(120)
        timeline = await read_timeline(desk, "orders", "a")
        assert [each[:2] for each in outline(timeline)] == [("event", "key_timelines.Paid"), ("failure", "nudge")]
        assert timeline.status == "idle"

    run(scenario)


def test_blocked_key_shows_its_attempts_and_its_waiting_events():
    async def scenario(sim, desk):
        await pay(sim, desk, ("a", 0), ("a", 5))
        timeline = await read_timeline(desk, "orders", "a")
        assert (timeline.status, timeline.state) == ("retrying", None)
        assert [each.status for each in timeline.entries if each.kind == "event"] == ["waiting", "waiting"]
        [attempt] = [each for each in timeline.entries if each.kind == "attempt"]
        assert attempt.attempts > 1

    run(scenario)


def test_gaps_name_the_events_that_are_not_shown(monkeypatch):
    async def scenario(sim, desk):
        await pay(sim, desk, *(("a", cents) for cents in range(1, 7)))
        await desk.publish(Shipped(order="A"), durable=True)
        timeline = await read_timeline(desk, "orders", "a")
        assert [each.value.cents for each in timeline.entries if each.kind == "event"] == [5, 6]
        assert timeline.gaps == (
            "Only the last 5 events of the log were searched.",
            "Only the key's last 2 events are shown.",
            "The events of shipped are not shown, because a function finds their key.",
        )

    monkeypatch.setattr(_timeline, "SEARCHED_EVENTS", 5)
    monkeypatch.setattr(_timeline, "SHOWN_EVENTS", 2)
    run(scenario)


def test_unknown_key_is_absent_and_unknown_entity_is_an_error():
    async def scenario(sim, desk):
        await pay(sim, desk, ("a", 5))
        timeline = await read_timeline(desk, "orders", "b")
        assert (timeline.status, timeline.state, timeline.entries) == ("absent", None, ())
        with pytest.raises(AgentNotFound, match="has no entity 'order'"):
            await read_timeline(desk, "order", "a")

    run(scenario)


def test_singleton_needs_no_key():
    class Till(Entity):
        singleton = True
        state = Paid

        @on(Paid, durable="till")
        async def paid(self, paid, ctx):
            ctx.state.cents += paid.cents

    async def scenario(sim):
        node = await sim.node("shop", agents=[Till()])
        await pay(sim, node, ("a", 5), ("b", 2))
        timeline = await read_timeline(node, "till")
        assert (timeline.state, [each.value.order for each in timeline.entries]) == (Paid(cents=7), ["a", "b"])

    Simulation(seed=1).run(scenario)

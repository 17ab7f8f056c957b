"""Warnings about undecorated overrides, events of the wrong durability, and ticks that block later ticks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, Context, Message, Node, every, on, on_start, rpc
from agentbus.agents._behavior_collection import undecorated_overrides
from agentbus.testing import Simulation
from harness.nats_server import NatsServer


class Alarm(Message, package="mistakes"):
    room: str = ""


class Other(Message, package="mistakes"):
    pass


class Siren(Agent):
    @on(Alarm, topic="house.*")
    async def wail(self, alarm: Alarm, ctx: Context) -> None: ...


class Archive(Agent):
    @on(Alarm, topic="house.*", durable="archive")
    async def keep(self, alarm: Alarm, ctx: Context) -> None: ...


class Unrelated(Agent):
    @on(Other, durable="unrelated")
    async def keep(self, other: Other, ctx: Context) -> None: ...


def warnings_of(scenario: Callable[[Simulation], Coroutine[Any, Any, None]]) -> list[Any]:
    sim = Simulation(1)
    sim.run(scenario)
    return [entry for entry in sim.logs if "remedy" in entry and entry["level"] != "info"]


def test_an_undecorated_override_is_reported_once() -> None:
    class Flashing(Siren):
        async def wail(self, alarm: Alarm, ctx: Context) -> None: ...

    async def scenario(sim: Simulation) -> None:
        await sim.node("house", agents={"one": Flashing(), "two": Flashing()})

    (warning,) = warnings_of(scenario)
    assert "Flashing.wail overrides a handler without its decorator" in warning["event"]
    assert "`wail = None`" in warning["remedy"]


def warnings_of_two(kind):
    async def scenario(sim):
        await sim.node("house", agents={"one": kind(), "two": kind()})

    return warnings_of(scenario)


@pytest.mark.parametrize("hook", ["on_start", "on_stop", "lifespan"])
def test_a_hook_without_its_decorator_is_reported_once(hook):
    async def method(self, ctx):
        raise AssertionError

    (warning,) = warnings_of_two(type("Lamp", (Siren,), {hook: method}))
    assert f"Lamp.{hook} has no decorator" in warning["event"]
    assert f"@{hook}" in warning["remedy"]


def test_a_decorated_hook_is_not_reported_and_its_override_only_once():
    class Lamp(Agent):
        @on_start
        async def on_start(self, ctx): ...

    class Torch(Lamp):
        async def on_start(self, ctx): ...

    assert (len(warnings_of_two(Lamp)), len(warnings_of_two(Torch))) == (0, 1)


@pytest.mark.parametrize(
    ("topic", "meant"),
    [("house/#", ["house.>"]), ("/house/+/fire", ["house.*.fire"]), ("house.#", ["house.>"]), ("c#/c++", [])],
)
def test_a_topic_with_mqtt_wildcards_matches_itself_and_is_reported_once(topic, meant):
    received = []

    class Lamp(Agent):
        @on(Alarm, topic=topic)
        async def flash(self, alarm, ctx):
            received.append(ctx.me)

    async def scenario(sim):
        node = await sim.node("house", agents={"one": Lamp(), "two": Lamp()})
        await node.publish(Alarm(), topic=topic)
        await sim.until(lambda: len(received) == 2)

    assert [warning["remedy"].split("'")[1] for warning in warnings_of(scenario)] == meant


def test_an_override_is_found_through_mixins_and_not_after_a_removal() -> None:
    class Desk(Agent):
        @rpc(Alarm, Alarm)
        async def wail(self, alarm: Alarm, ctx: Context) -> Alarm:
            return alarm

    class Mixin:
        async def wail(self) -> None: ...

    class Shadowed(Mixin, Desk): ...

    class Removed(Siren):
        wail = None

    class Reused(Removed):
        async def wail(self) -> None: ...

    class Repeated(Siren):
        @on(Alarm)
        async def wail(self, alarm: Alarm, ctx: Context) -> None: ...

    assert list(undecorated_overrides(Shadowed)) == [f"{Mixin.__qualname__}.wail"]
    assert [list(undecorated_overrides(kind)) for kind in (Removed, Reused, Repeated)] == [[], [], []]
    assert Removed.behaviors.on == ()


@pytest.mark.parametrize(
    ("here", "there", "published", "topic", "remedy"),
    [
        ([Siren], [], [True], "house.hall", 'add durable="NAME"'),
        ([Siren, Unrelated], [], [True], "house.hall", 'add durable="NAME"'),
        ([Archive], [Siren], [False], "house.hall", ""),
        ([Siren], [Archive], [True], "house.hall", ""),
        ([Archive, Siren], [], [False], "house.hall", ""),
        ([Archive, Siren], [], [True], "house.hall", ""),
        ([Siren], [], [True, False], "house.hall", ""),
        ([Archive], [], [False], "garden", ""),
        ([], [], [False], "house.hall", ""),
    ],
)
def test_an_event_of_the_wrong_durability_is_reported_once(
    here: list[type[Agent]], there: list[type[Agent]], published: list[bool], topic: str, remedy: str
) -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("there", agents=[kind() for kind in there])
        node = await sim.node("here", agents=[kind() for kind in here])
        for durable in published * 5:
            await node.publish(Alarm(), topic=topic, durable=durable)
            await sim.sleep(0.5)

    assert [remedy in entry["remedy"] for entry in warnings_of(scenario)] == ([True] if remedy else [])


@pytest.mark.parametrize("received", [False, True])
async def test_a_short_program_on_nats_is_warned_unless_another_node_receives_its_event(
    tmp_path: Path, received: bool
) -> None:
    right, wrong = Archive(), Siren()
    server = NatsServer(tmp_path).start()
    try:
        with capture_logs() as logs:
            async with Node(server.url, agents=[right] if received else []), Node(server.url, agents=[wrong]) as node:
                await node.publish(Alarm(), topic="house.hall", durable=True)
    finally:
        server.stop(kill=True)
    assert sum("its only subscriber" in entry["event"] for entry in logs) == (not received)


@pytest.mark.parametrize(
    ("period_s", "takes_s", "count"), [(0.5, 1000.0, 1), (0.5, 6.0, 1), (0.5, 4.0, 0), (0.01, 0.5, 0)]
)
def test_a_tick_that_blocks_many_later_ticks_is_reported_once(period_s: float, takes_s: float, count: int) -> None:
    class Poller(Agent):
        @every(period_s)
        async def poll(self, ctx: Context) -> None:
            await asyncio.sleep(takes_s)

    async def scenario(sim: Simulation) -> None:
        await sim.node("house", agents=[Poller()])
        await sim.sleep(25.0)  # After 30 s, the timer is also reported as stuck.

    assert [entry["behavior"] for entry in warnings_of(scenario)] == ["poll"] * count

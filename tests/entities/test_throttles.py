"""Many handlers neither block the event loop nor wait long for the search for a fatal event."""

import asyncio
from itertools import pairwise

import pytest

from tests.entities.journal import Journal, lines, note, published, simulated

KEYS = [str(number) for number in range(100)]


@pytest.mark.slow
@pytest.mark.parametrize("work", ["event", "reminder", "request"])
@simulated
async def test_many_computing_handlers_do_not_block_the_loop(sim, work):
    loop, times_s = asyncio.get_running_loop(), []

    class Computing(Journal):
        async def write(self, text, ctx):
            if work != "reminder" or text == "ring x":
                loop.virtual.now += 0.005
                self.computed += 1

        computed = 0

    node = await sim.node("a", agents={"journal": (agent := Computing())})
    await asyncio.gather(*(lines(node, key) for key in KEYS))
    sent = asyncio.gather(
        *(lines(node, key, "x") if work == "request" else note(node, key, "x", remind_s=1) for key in KEYS)
    )
    times_s.append(loop.time())
    while agent.computed < len(KEYS):
        await asyncio.sleep(0.01)
        times_s.append(loop.time())
    await sent
    assert max(later - earlier for earlier, later in pairwise(times_s)) < 0.15


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(("fatal", "keys", "takes_s"), [("0", KEYS, 5), ("99", KEYS, 5), ("1", KEYS[:4], 70)])
@simulated
async def test_slow_keys_beside_a_fatal_event_are_retried_in_groups(sim, fatal, keys, takes_s):
    killed = asyncio.Event()

    class Fatal(Journal):
        async def write(self, text, ctx):
            await sim.sleep(takes_s / 2)
            if ctx.key == fatal:
                killed.set()
                sim.crash("a")
            await sim.sleep(takes_s / 2)
            await super().write(text, ctx)

    client = await sim.node("client")
    await sim.node("a", agents={"journal": Fatal()})
    await asyncio.gather(*(note(client, key, "x") for key in keys))
    for _ in range(140 + 7 * takes_s):  # One at a time, 100 keys would take 500 s.
        await sim.sleep(1)
        if killed.is_set():
            killed.clear()
            await sim.restart("a")
    assert await published(client) == {key: ["x"] for key in keys if key != fatal}
    assert len(await client.dead_letters.ls()) == 1
    assert any("small groups" in entry["event"] for entry in sim.logs)

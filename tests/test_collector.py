"""The garbage collector with short pauses: what it leaves alone is bounded, and afterwards all is as before."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys

import pytest

from agentbus import Node
from agentbus.collector import short_pauses
from agentbus.runtime._run_entry_point import host


def test_garbage_in_cycles_takes_bounded_memory() -> None:
    ran = subprocess.run(
        (sys.executable, "-m", "tests.cycling"), capture_output=True, text=True, timeout=60, check=True
    )
    most, made = map(float, ran.stdout.split())
    assert made >= 8
    assert most < 4


@pytest.mark.slow
def test_objects_are_set_aside_in_the_block_only() -> None:
    before = gc.get_threshold(), list(gc.callbacks)
    ticks = iter(range(1_000_000))
    with short_pauses(clock=lambda: float(next(ticks))):
        assert gc.get_freeze_count() > 1000
        assert gc.get_threshold() != before[0]
    assert gc.get_freeze_count() == 0
    assert (gc.get_threshold(), list(gc.callbacks)) == before


@pytest.mark.extended
def test_a_quick_collection_sets_nothing_aside() -> None:
    with short_pauses(clock=lambda: 0.0):
        assert gc.get_freeze_count() == 0


def test_a_collector_that_is_switched_off_is_left_alone() -> None:
    before = gc.get_threshold(), list(gc.callbacks)
    gc.disable()
    try:
        with short_pauses():
            assert (gc.get_threshold(), list(gc.callbacks)) == before
            assert not gc.isenabled()
    finally:
        gc.enable()


@pytest.mark.slow
def test_a_program_of_agents_has_short_pauses() -> None:
    usual, seen = gc.get_threshold(), list[tuple[int, int, int]]()

    async def main() -> None:
        node = Node("memory://collector")

        def started() -> None:
            seen.append(gc.get_threshold())
            asyncio.get_running_loop().create_task(node.stop())

        await host(node, started)

    asyncio.run(main())
    assert seen != [usual]
    assert gc.get_threshold() == usual


def test_a_node_leaves_the_collector_alone() -> None:
    before = gc.get_threshold(), list(gc.callbacks)

    async def main() -> None:
        async with Node("memory://collector"):
            assert (gc.get_threshold(), list(gc.callbacks)) == before

    asyncio.run(main())

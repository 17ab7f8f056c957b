"""Coordinators in a realm of identities: which of them may work for a federation."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from agentbus.errors import Unauthorized
from agentbus.learning import Federation, drop_run, list_runs, noise
from agentbus.learning.standby import CoordinatorFailover, Saved
from harness.realm_servers import World

from .toys import Adds, interrupt

pytestmark = pytest.mark.slow


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    made = World(tmp_path)
    made.start()
    yield made
    made.stop()


async def test_a_coordinator_is_enrolled_for_the_name_of_its_federation(world: World) -> None:
    async with (
        world.enroller(),
        world.node("one", names=("digits",)) as one,
        world.node("two", names=("digits", "c2")) as two,
        world.node("three", names=("c3",)) as three,
    ):
        async with CoordinatorFailover(one, "digits") as first, CoordinatorFailover(two, "digits") as second:
            assert await first.take() is None
            await first.save(Saved(1, [np.zeros(3)]))
            await one.abort()
            saved = await second.take()
            assert saved is not None
            assert saved.number == 1
            await second.finish(Saved(2, [np.zeros(3)]))
        assert "permission" not in two.transport.statistics().errors  # type: ignore[attr-defined]
        async with CoordinatorFailover(three, "digits") as post:
            with pytest.raises(Unauthorized, match=r"'three' may not coordinate .* --agent digits"):
                await post.take()


async def test_a_run_with_noise_is_listed_by_all_and_dropped_only_by_its_coordinators(world: World) -> None:
    async with (
        world.enroller(),
        world.node("one", names=("toys",)) as coordinator,
        world.node("two", names=("a",)) as site,
    ):
        await site.add(Adds(1), name="a")
        await interrupt(Federation(coordinator, [np.zeros(3)], name="toys", enough=1, privacy=noise()), 5, after=2)
        assert [(run.name, run.round) for run in await list_runs(site)] == [("toys", 2)]
        with pytest.raises(Unauthorized, match="--agent toys"):
            await drop_run(site, "toys")
        assert (await drop_run(coordinator, "toys")).round == 2
        assert await list_runs(site) == []

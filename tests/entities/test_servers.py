"""Entities on real servers."""

from contextlib import suppress

import pytest

from agentbus import Node
from agentbus._support._storage_defaults import default
from agentbus.errors import Busy, Unauthorized
from agentbus.messaging._durable._restore_marks import with_mark
from agentbus.testing import Cluster
from harness.waiting import poll_until
from tests.entities.journal import Journal, lines, note, published, status
from tests.entities.test_receipts import Counter, count
from tests.security.realm.conftest import worlds  # noqa: F401

pytestmark = pytest.mark.slow


class Measuring(Journal):
    async def write(self, text, ctx):
        await super().write(str(len(text)), ctx)


@pytest.mark.extended
async def test_three_servers_with_identities_carry_large_messages_and_dead_letters(worlds):  # noqa: F811
    world, failing, large = worlds(servers=3, entities=("journal",)), {"2000000": ValueError}, "x" * 2_000_000
    async with (
        world.enroller(),
        world.node("a", {"journal": Measuring(failing)}, names=("journal",)) as a,
        world.node("b", {"journal": Measuring(failing)}, names=("journal",)) as b,
        world.node("admin", role="operator") as admin,
    ):
        await poll_until(lambda: len(status(a).partitions) == len(status(b).partitions) == 8)
        await note(admin, "k", large)
        assert await lines(admin, "k") == []
        failing.clear()
        (letter,) = await admin.dead_letters.ls()
        await admin.dead_letters.retry(letter.number)
        assert await lines(admin, "k") == ["2000000"]
        for key in "lmnop":
            assert await lines(admin, key, large) == ["2000000"]
        assert await published(admin) == {key: ["2000000"] for key in "klmnop"}
        with pytest.raises(Unauthorized, match="--entity other"):
            await world.node("c", {"other": Journal()}, names=("other",)).start()


@pytest.mark.parametrize("restored", [False, True])
async def test_positions_follow_a_log_that_uses_its_numbers_again(restored):
    async with Cluster(1) as cluster, Node(cluster.url) as client:
        async with Node(cluster.url, agents=[Journal()]):
            await note(client, "k", "old")
            assert await lines(client, "k") == ["old"]
        api, log, deadline = client.transport._stream.api, client.streams.log, client.bus.loop.time() + 30
        config = (await api(f"STREAM.INFO.{log}", {}, "", deadline))["config"]
        await api(f"STREAM.DELETE.{log}", {}, "", deadline)
        await api(
            f"STREAM.CREATE.{log}", config | {"metadata": with_mark({}, 0, 1e10) if restored else {}}, "", deadline
        )
        texts = [str(number) for number in range(40 if restored else 3)]
        for text in texts:
            await note(client, "k", text)
        for _ in range(2):
            async with Node(cluster.url, agents=[Journal()]):
                assert await lines(client, "k") == ["old", *texts]


@pytest.mark.parametrize("is_chosen", [False, True])
async def test_receipts_enlarge_a_bucket_unless_its_size_is_chosen(is_chosen):
    size = 1 << 20

    class Small(Counter):
        max_bytes = size if is_chosen else default(size)

    async def fits():
        with suppress(Busy):
            return await count(node, size=500_000, id="last") == 3

    async with Cluster(1) as cluster, Node(cluster.url, agents={"journal": Small()}) as node:
        for name in "ab":
            await count(node, size=300_000, id=name)
        if is_chosen:
            await node.cells["journal"].service._store.grow()
            assert not await fits()
        else:
            await poll_until(fits)

"""Profiles survive stops and crashes in a bounded part of the shared bucket."""

from math import inf

import pytest

from agentbus.detection import Alarms
from agentbus.detection._alarms._profile_index import EXPIRY_S, PLACES, ProfileIndex
from agentbus.detection._alarms._stored_profile import MAX_INCIDENT_BYTES
from agentbus.membership import Membership
from agentbus.storage import Bucket
from agentbus.testing import Simulation

MONDAY_S = 946_857_600
pytestmark = pytest.mark.slow


def feed(alarms, start_h, end_h, scale=1.0):
    """A backup runs from 20:00 to 23:00."""
    for record in range(6 * start_h, 6 * end_h):
        level = 900 if 20 <= record / 6 % 24 < 23 else 300
        alarms.observe("disk", scale * (level + record * 7 % 11), timestamp_s=MONDAY_S + 600 * record)


async def start(sim, name):
    alarms = Alarms()
    alarms.watch("disk", silent_s=inf)
    await sim.node(name, agents=[Membership(), alarms])
    return alarms


async def train(sim):
    alarms = await start(sim, "a")
    feed(alarms, 0, 96)
    await sim.sleep(6)
    return alarms


async def backup_pages(sim, alarms, scale=1.0):
    feed(alarms, 96, 97, scale)
    await sim.sleep(1)
    feed(alarms, 97, 118, scale)
    await sim.sleep(1)
    return "anomaly" in alarms.status("disk").alarms.values()


async def bucket_of(sim):
    return await Bucket.open(await sim.node("operator"), "checkpoints")


def warnings(sim):
    return [each["event"] for each in sim.logs if each["level"] in ("warning", "error")]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("crashes", [False, True])
def test_a_replacement_copies_a_profile(crashes, signed):
    async def run(sim):
        alarms = await start(sim, "a")
        feed(alarms, 0, 1)
        await sim.sleep(1)
        feed(alarms, 1, 96)
        if crashes:
            await sim.sleep(6)
            sim.crash("a")
        else:
            await sim.stop("a")
        assert not await backup_pages(sim, await start(sim, "b"), scale=1.1)
        assert warnings(sim) == []

    Simulation(signed=signed).run(run)


def test_a_replacement_gets_the_last_hours_of_a_node_that_stops_later():
    async def run(sim):
        old, new = await start(sim, "a"), await start(sim, "b")
        feed(old, 0, 24)
        await sim.sleep(6)
        new.observe("disk", 300, timestamp_s=MONDAY_S + 3600 * 95)
        await sim.sleep(1)
        feed(old, 24, 95)
        await sim.stop("a")
        feed(new, 95, 97)
        await sim.sleep(20)
        assert not await backup_pages(sim, new)

    Simulation().run(run)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_later_watch_discards_the_profile(restarts):
    async def run(sim):
        alarms = await train(sim)
        alarms.watch("disk")
        if restarts:
            await sim.stop("a")
            alarms = await start(sim, "b")
        assert await backup_pages(sim, alarms)

    Simulation().run(run)


@pytest.mark.parametrize("key", ["alarms.profiles.index", "alarms.profiles.000"])
def test_a_damaged_value_is_learned_again(key):
    async def run(sim):
        await train(sim)
        await sim.stop("a")
        bucket = await bucket_of(sim)
        await bucket.modify(key, lambda data: data[:-5] + bytes([data[-5] ^ 1]) + data[-4:])
        assert await backup_pages(sim, await start(sim, "b"))
        await sim.stop("b")
        assert ProfileIndex((await bucket.get("alarms.profiles.index")).value, "b", 0).own("disk")
        assert warnings(sim) == []

    Simulation().run(run)


def test_a_profile_is_restored_after_an_outage_of_the_broker():
    async def run(sim):
        await train(sim)
        await sim.stop("a")
        alarms = await start(sim, "b")
        sim.crash("broker")
        feed(alarms, 95, 96)
        await sim.sleep(50)
        await sim.restart("broker")
        await sim.sleep(50)
        assert not await backup_pages(sim, alarms)

    Simulation().run(run)


def test_a_profile_is_restored_when_a_wrong_clock_is_corrected():
    async def run(sim):
        await train(sim)
        await sim.stop("a")
        alarms = await start(sim, "b")
        alarms.observe("disk", 300, timestamp_s=0)
        await sim.sleep(1)
        assert not await backup_pages(sim, alarms)

    Simulation().run(run)


def test_profiles_are_small_are_written_rarely_and_expire():
    async def run(sim):
        alarms, bucket = await train(sim), await bucket_of(sim)
        await sim.sleep(20)  # The end of the backup's incident is saved too.
        index, profile = await bucket.entries()
        assert PLACES * (len(index.value) + len(profile.value) + MAX_INCIDENT_BYTES + 400) < 20 << 20
        for minute in range(30):
            alarms.observe("disk", 300 + minute % 7, timestamp_s=MONDAY_S + 96 * 3600 + 60 * minute)
            await sim.sleep(1)
        assert await bucket.entries() == (index, profile)
        await sim.stop("a")
        await sim.skip(EXPIRY_S + 60)
        assert await bucket.keys() == ()

    Simulation().run(run)


def test_nodes_that_save_at_once_get_their_own_places():
    async def run(sim):
        for alarms in [await start(sim, name) for name in "abcdef"]:
            feed(alarms, 0, 2)
        sim.link(delay_s=(0.01, 0.01))
        await sim.sleep(10)
        assert len(await (await bucket_of(sim)).keys()) == 7
        assert warnings(sim) == []

    Simulation().run(run)


def claimed(index, node, metrics, live, days=21, clock_s=0):
    index = ProfileIndex(index and index.encode(), node, clock_s)
    index.claim({str(each): days for each in metrics}, live)
    return index


def test_a_full_index_keeps_one_profile_of_each_metric():
    index = claimed(claimed(None, "a", range(600), "ab"), "b", range(600), "ab")
    assert (len(index.sources("399")), len(index.sources("400"))) == (2, 1)
    index = claimed(index, "c", range(600, 1100), "abc")
    assert [len(index.sources(str(each))) for each in range(1100)] == [1] * PLACES + [0] * 100
    assert claimed(index, "d", [700], "abcd").own("700") is None
    assert claimed(index, "d", [700], "abd").own("700").number == index.own("700").number


def test_a_node_prefers_its_own_profile_and_then_the_newest_trained_profile():
    index = None
    for clock_s, (node, days) in enumerate([("a", 3), ("b", 21), ("c", 21), ("d", 0)]):
        index = claimed(index, node, ["disk"], "", days, clock_s)
    assert [each.saved_s for each in ProfileIndex(index.encode(), "a", 9).sources("disk")] == [0, 2, 1, 3]

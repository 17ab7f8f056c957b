"""Growth and warnings work with the permissions of ordinary agents, and at sites."""

import re

import pytest
from structlog.testing import capture_logs

from agentbus import StreamLimits
from agentbus.messaging._durable import _durable_stream_monitor, _retention, _stream_growth
from agentbus.messaging._ports import _growth_gate
from agentbus.storage import Bucket, Checkpoints
from bench._harness.site_network import SiteNetwork
from bench._harness.waiting import until
from tests.cli.commands import agentbus, remove_durable_name
from tests.runtime.test_retention import fill_behind_stopped_readers, publish, warnings

pytestmark = pytest.mark.slow
LOG = "agentbus_plant_log"


async def test_publisher_waits_for_the_enroller_to_enlarge_the_log(world, monkeypatch):
    monkeypatch.setattr(_stream_growth, "GROW_AT_BYTES", 1)
    monkeypatch.setattr(_growth_gate, "CHECK_BYTES", 1)
    monkeypatch.setattr(_growth_gate, "WAIT_FROM", 1e-9)
    async with world.enroller(), world.node("shop") as shop:
        await publish(shop, orders=2)
        assert (await shop.transport.stream_state(LOG)).limits.max_bytes == 2 << 30


async def test_agent_warns_of_stopped_readers_that_it_may_not_list(worlds, monkeypatch):
    monkeypatch.setattr(_durable_stream_monitor, "LOOK_S", 0.2)
    world, names = worlds(entities=("customers",)), ("billing", "totals", "customers")
    with capture_logs() as logs:
        async with world.enroller(streams=StreamLimits(max_bytes=1 << 20)), world.node("shop") as shop:
            await fill_behind_stopped_readers(shop, lambda agents: world.node("office", agents, names=names))
            await until(lambda: warnings(logs))
    assert set(warnings(logs)) == set(names)


@pytest.mark.extended
async def test_doctor_reports_stopped_readers_after_the_loss_until_they_are_removed(worlds):
    world, names = worlds(entities=("customers",)), ("billing", "totals", "customers")
    folder, limits = str(world.realm.folder), StreamLimits(max_bytes=1 << 20)

    async def reported():
        ended = await agentbus("doctor", folder, "--timeout", "10")
        return set(re.findall(r"may have dropped unhandled events of the [a-z ]+ (\w+)", ended.out))

    async with world.enroller(streams=limits), world.node("shop") as shop:
        await fill_behind_stopped_readers(shop, lambda agents: world.node("office", agents, names=names))
        await publish(shop, clicks=6, size=100_000)
        assert await reported() == set(names)
        world.credentials("admin", "operator").save(admin := world.realm.folder / "admin.id")
        await remove_durable_name("billing", "--identity", str(admin))
        await agentbus("realm", "change", folder, "--remove-entity", "customers")
        async with world.node("office", names=names) as office:
            await Checkpoints(await Bucket.open(office, "checkpoints")).forget("totals")
        assert not await reported()


async def test_warning_comes_before_the_signatures_expire(world, monkeypatch):
    monkeypatch.setattr(_retention, "SIGNED_S", 1e-6)
    async with world.enroller(), world.node("admin", role="operator") as admin:
        await publish(admin, orders=1)
        estimator = _retention.RetentionEstimator(admin.transport, "plant", LOG)
        state = await admin.transport.stream_state(LOG)
        assert await estimator.may_endanger(state)
        assert "signatures" in (await estimator.judge(state, _retention.Reader("entity", "a"), 1)).remedy


async def test_large_events_work_without_room_for_four_times_the_log(world):
    async with world.enroller(streams=StreamLimits(max_bytes=4 << 30)), world.node("shop") as shop:
        await publish(shop, clicks=1, size=2_000_000)
        assert (await shop.transport.stream_state(shop.streams.content)).size > 2_000_000


async def test_cluster_command_fixes_the_size_and_raises_the_age(world, monkeypatch):
    monkeypatch.setattr(_stream_growth, "GROW_AT_BYTES", 1)
    async with world.enroller():
        ended = await agentbus("cluster", str(world.realm.folder), "--max-bytes", "log=256MiB", "--keep-days", "20")
        assert "20 days" in ended.err
    async with world.node("shop") as shop:
        await publish(shop, orders=1)
        with capture_logs() as logs:
            async with world.enroller():
                log = (await shop.transport.stream_state(LOG)).limits
                content = (await shop.transport.stream_state("agentbus_plant_content")).limits
    assert "max_age_s=" not in str(logs)
    assert (log.max_bytes, log.max_age_s) == (256 << 20, 20 * 86400)
    assert content.max_age_s > log.max_age_s


@pytest.mark.parametrize("secure", [False, True])
async def test_site_starts_with_full_sizes_and_warns_while_it_is_offline(tmp_path, monkeypatch, secure):
    monkeypatch.setattr("agentbus.messaging._durable._retention.ENDANGERED", 1e-3)
    async with SiteNetwork(tmp_path, secure=secure, realm="plant") as network:
        async with network.connection("hub") as hub:
            assert (await hub.stream_state(LOG)).limits.max_bytes == 2 << 30
        network.uplinks["north"].cut()
        with capture_logs() as logs:
            async with network.node("north", "shop") as shop:
                for kind in ("out", "log", "content_out", "content"):
                    assert (await shop.transport.stream_state(f"agentbus_plant_{kind}")).limits.max_bytes == 2 << 30
                await publish(shop, clicks=5, size=500_000)
                await until(lambda: warnings(logs))
    assert "--max-bytes out=SIZE" in warnings(logs)["hub"]["remedy"]

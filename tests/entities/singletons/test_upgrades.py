"""A change of `checkpoint_version` never destroys a state."""

import pytest
from structlog.testing import capture_logs

from agentbus import Context, Node, on_start, on_stop
from agentbus.entities._singletons._restoring import Rollback
from agentbus.errors import AgentBusError
from agentbus.storage import Bucket, Checkpoints
from agentbus.storage.checkpoints._kept_checkpoints import KeptCheckpoints
from agentbus.testing import Simulation
from tests.runtime.singletons.journal import start
from tests.runtime.singletons.till import Booked, PlainTill, Till, booked, pay
from tests.security.guards import guard

both_kinds = pytest.mark.parametrize("base", [PlainTill, Till])


def release(base, version, convert=lambda state: b"", **members):
    """Return a release whose conversion loses the state, unless `convert` is given."""
    conversions = dict.fromkeys(("upgrade_checkpoint", "downgrade_checkpoint"), lambda _, state, __: convert(state))
    return type("Release", (base,), {"checkpoint_version": version, **conversions, **members})


async def first_release(sim, base):
    web = await start(sim, "web")
    await start(sim, "old", base())
    await pay(web, range(3))
    await sim.sleep(1)
    await sim.stop("old")
    return web


async def kept_states(node):
    kept = KeptCheckpoints(await Bucket.open(node.transport, "checkpoints", realm=node.subjects.realm), "till")
    return [(head.version, (await kept.read(label, head)).state) for label, (head, _) in (await kept.heads()).items()]


def fail(*_):
    raise ValueError("a bug")


@on_start
async def save_and_fail(self, ctx: Context) -> None:
    await self.save_checkpoint(ctx)
    fail()


@on_stop
async def save_again(self, ctx: Context) -> None:
    self.numbers.append(-1)
    await self.save_checkpoint(ctx)


@both_kinds
@pytest.mark.parametrize("bug", [{"restore": fail}, {"snapshot": fail}, {"save_and_fail": save_and_fail}])
def test_failed_start_saves_nothing(base, bug):
    async def scenario(sim):
        web = await first_release(sim, base)
        with pytest.raises((AgentBusError, ValueError), match="a bug"):
            await start(sim, "new", release(base, 2, save_again=save_again, **bug)())
        await start(sim, "back", release(base, 1, fail)())
        assert ((await booked(web)).numbers, await kept_states(web)) == ([0, 1, 2], [])

    Simulation().run(scenario)


@pytest.mark.parametrize("days", [1, 31])
def test_rollback_reports_events_whose_signatures_have_expired(days):
    async def scenario(sim):
        for version in (1, 2):
            await pay(await start(sim, f"n{version}", release(Till, version)(), signed=True), [version])
            await sim.sleep(1)
            await sim.stop(f"n{version}")
        desk = await sim.node("desk", realm="city", guard=guard("desk", clock=lambda: 946_684_800.0 + days * 86400))
        bucket = await Bucket.open(desk.transport, "checkpoints", realm="city")
        rollback = Rollback(desk.bus, bucket, "till", desk.streams.log)
        await rollback.read_current()
        ((label, (head, _)),) = (await rollback.kept.heads()).items()
        assert ("signatures" in await rollback.obstacle(await rollback.kept.read(label, head))) == (days > 30)

    Simulation().run(scenario)


@both_kinds
def test_each_version_is_kept_also_if_it_is_dropped_or_returns(base):
    async def scenario(sim):
        web = await first_release(sim, base)
        for step, version in enumerate([2, 1, 3, 3]):
            await start(sim, f"n{step}", release(base, version)())
            await pay(web, [10 + step])
            await sim.sleep(1)
            await sim.stop(f"n{step}")
        kept = [(version, Booked.FromString(state).numbers) for version, state in await kept_states(web)]
        assert kept == [(1, [0, 1, 2]), (2, [10]), (1, [11])]
        await Checkpoints(await Bucket.open(web.transport, "checkpoints", realm="city")).forget("till")
        assert await kept_states(web) == []

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("copies", "is_kept"), [(2.4, False), (3.6, True)])
async def test_large_state_is_kept_only_if_saves_still_have_room(url, copies, is_kept):
    state = bytes(range(256)) * 5000
    members = {
        "snapshot": lambda _: state,
        "restore": lambda *_: None,
        "checkpoint_bucket_bytes": int(copies * len(state)),
    }
    async with Node(url) as node:
        with capture_logs() as logs:
            for version in (1, 2, 2):
                await node.add(release(PlainTill, version, bytes, **members)(), name="till")
                await node.remove("till")
        assert await kept_states(node) == [(1, state)] * is_kept
    loud = [entry["event"] for entry in logs if entry["log_level"] in ("warning", "error")]
    assert ["is not kept" in text for text in loud] == [True] * (not is_kept)

"""After an outage, handlers wait for a proof of ownership, and timers wait for the backlog."""

import asyncio
from dataclasses import replace

import pytest

from agentbus.errors import ConfigurationError, NotConnected
from agentbus.observability._loggers import get_logger
from agentbus.runtime._singletons._catch_up import CatchUp, last_event
from agentbus.runtime._singletons._ownership_check import FRESH_S, OwnershipCheck
from agentbus.storage import Bucket
from agentbus.storage.leases import _singleton_lease
from tests.entities.journal import simulated
from tests.rare_moments import was_logged
from tests.runtime.singletons.till import Till, state_of

from .log import Log


class Source:
    """An `EventSource` whose numbers the test sets."""

    stored = handled = connections = 0
    receiving = True

    async def mark_end(self, *, confirmed):
        end = self.stored

        async def remaining():
            return end > self.handled

        return remaining

    async def is_receiving(self):
        await asyncio.sleep(0.5)
        return self.receiving


async def is_blocked(work):
    try:
        await asyncio.wait_for(work, 0.1)
    except TimeoutError:
        return True
    return False


@pytest.mark.parametrize("outage", ["reconnection", "silence", "stall", "reconnection during a catch-up"])
@simulated
async def test_timers_wait_for_a_backlog_only_after_an_outage(sim, outage):
    node, source = await sim.node("a"), Source()
    catch_up = CatchUp([source], node.bus, lambda: source.connections, get_logger("test"), pytest.fail)
    await catch_up.wait()
    source.stored = 1
    assert not await is_blocked(catch_up.wait())
    if outage == "silence":
        source.receiving = False
        await sim.sleep(3)
    elif outage == "stall":
        catch_up._ticked_s -= 1
    else:
        source.connections += 1
    assert await is_blocked(catch_up.wait())
    if outage == "reconnection during a catch-up":
        source.connections += 1
        source.stored, source.handled = 2, 1
        assert await is_blocked(catch_up.wait())
    catch_up.close()


@simulated
async def test_a_stale_read_does_not_hide_the_end_of_the_backlog(sim):
    log = await Log.of(sim, "a")
    sim.storage_faults(stale_read=1.0)
    assert (await last_event(log.transport, log.spec(), True)).sequence == 1


@pytest.mark.parametrize("reconnected", [False, True])
@simulated
async def test_a_handler_waits_for_a_check_after_a_pause_or_a_reconnection(sim, reconnected):
    node, connections, checks = await sim.node("a"), 0, []

    async def check(confirmed):
        checks.append(confirmed)

    ownership = OwnershipCheck(node.transport, lambda: connections, check)
    connections += reconnected
    await sim.sleep(0 if reconnected else FRESH_S)
    await ownership.confirm(timer=True)
    assert checks == [reconnected]


@simulated
async def test_only_timers_continue_without_a_check_and_only_until_a_reconnection(sim):
    node, connections = await sim.node("a"), 0

    async def check(confirmed):
        raise NotConnected("no answer")

    ownership = OwnershipCheck(node.transport, lambda: connections, check)
    sim.partition(["a"], ["broker"])
    await sim.sleep(FRESH_S)
    await ownership.confirm(timer=True)
    assert await is_blocked(ownership.confirm())
    connections += 1
    assert await is_blocked(ownership.confirm(timer=True))
    ownership.close()


@simulated
async def test_a_holder_starts_no_handler_until_it_has_renewed_its_lease_on_the_new_connection(sim):
    node = await sim.node("a", agents=[Till()])
    handler = node.cells["till"].guarded(asyncio.sleep)
    assert not await is_blocked(handler(0))
    sim.disconnect("a")
    await sim.until(lambda: not node.transport.connected)
    assert await is_blocked(handler(0))
    sim.storage_faults(late_write=1.0, delay_s=(3, 3))
    sim.reconnect("a")
    await sim.until(lambda: node.transport.connected)
    assert await is_blocked(handler(0))
    sim.storage_faults()


@simulated
async def test_a_holder_stops_as_soon_as_it_sees_a_later_lease_of_another_node(sim):
    other = await sim.node("b", agents=[Till()])
    bucket = await Bucket.open(other.transport, "checkpoints", realm=other.subjects.realm)
    earlier = await bucket.get("till.lease")
    await sim.stop("b")
    node = await sim.node("a", agents=[Till()])
    lease = node.cells["till"]._lease
    await lease._changed(lease._election, earlier)
    assert lease.confirmed
    await lease._changed(lease._election, replace(earlier, revision=lease.token + 1))
    assert (lease.confirmed, lease.token, state_of(node)) == (False, None, "restarting")


@simulated
async def test_a_singleton_does_not_start_away_from_its_checkpoints(sim, monkeypatch):
    monkeypatch.setattr(_singleton_lease, "site_of", lambda transport: transport.name)
    await sim.node("north", agents=[Till()])
    with pytest.raises(ConfigurationError, match="are at the site 'north'"):
        await (await sim.node("south")).add(Till())


@simulated
async def test_a_holder_has_no_token_after_a_pause_that_outlasts_its_lease(sim):
    lease = (await sim.node("a", agents=[Till()])).cells["till"]._lease
    sim.pause("a")
    await sim.sleep(13)
    assert lease.token is None


@simulated
async def test_a_term_ends_if_the_renewals_stop_without_an_error(sim):
    node = await sim.node("a", agents=[Till()])
    node.cells["till"]._lease._election.leadership.end()
    await sim.sleep(14)
    assert was_logged(sim, "no longer runs the singleton")

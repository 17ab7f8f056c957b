"""An approval belongs to the key of its call, even if the tool, the desk or the caller's node changes."""

import asyncio

import pytest

from agentbus import AgentBusError
from agentbus.conversations import Ask, Part, tool
from agentbus.storage._key_follower import BucketKeyFollower
from tests.security.approvals import refunds
from tests.security.approvals.refunds import EFFECTS, Bank, assistant, decide_all, desk, effect, leave_waiting, outcome
from tests.security.approvals.test_parked_turns import own_and_remote, shop, simulated
from tests.security.approvals.world import waiting


def bank_with(**options):
    class Changed(Bank):
        @tool(**options)
        async def refund(self) -> str:
            """Refunds the order."""
            return await effect("refund")

    return Changed


class WithCurrency(Bank):
    @tool(approval="refunds")
    async def refund(self, currency: str = "EUR") -> str:
        """Refunds the order."""
        return await effect("refund")


RELEASES = {
    "no approval": bank_with(),
    "higher threshold": bank_with(approval="refunds", when=lambda _: False),
    "renamed approval": bank_with(approval="finance"),
    "new parameter": WithCurrency,
}


@pytest.fixture(autouse=True)
def lagging_watches(monkeypatch):
    run = BucketKeyFollower.run

    async def late(self, receive):
        await asyncio.sleep(3.0)
        await run(self, receive)

    monkeypatch.setattr(BucketKeyFollower, "run", late)


async def deploy(sim, remote, bank, *, deny, with_desk=True):
    """Replace the tool while a call waits, and return the customer's node and the turn."""
    office = await sim.node("office", agents=[Bank(), assistant(remote=remote, concurrency=8), desk()])
    node = await sim.node("customer")
    turn = await leave_waiting(node)
    await office.remove("assistant")
    if deny:
        assert await decide_all(node, approved=False) == 1
    await sim.stop("office")
    agents = {"approvals": desk()} if with_desk else {}
    await sim.node("new", agents=agents | {"bank": bank(), "assistant": assistant(remote=remote, bank=bank)})
    await sim.sleep(15.0)
    return node, turn


@own_and_remote
@pytest.mark.parametrize("release", RELEASES)
@simulated
async def test_denial_stands_after_a_release(sim, remote, release):
    assert "says no" in await outcome(*await deploy(sim, remote, RELEASES[release], deny=True))
    assert not EFFECTS


@simulated
async def test_denied_call_does_not_run_after_the_desk_was_removed(sim):
    class Unguarded(bank_with()):
        credit = None
        transfer = None

    assert "was not called" in await outcome(*await deploy(sim, True, Unguarded, deny=True, with_desk=False))
    assert not EFFECTS


@pytest.mark.parametrize("release", RELEASES)
@simulated
async def test_waiting_call_is_listed_once_after_a_release(sim, release):
    node, turn = await deploy(sim, True, RELEASES[release], deny=False)
    assert not EFFECTS
    assert await decide_all(node) == 1
    assert await outcome(node, turn) == "done"
    assert not await waiting(node)


@pytest.mark.parametrize("session", ["bert", ""])
@simulated
async def test_turn_that_another_node_reopens_at_a_new_desk_keeps_its_approval(sim, session, monkeypatch):
    async def unreachable(_):
        raise ConnectionRefusedError

    def ask(node):
        return node.request(Ask(text="credit", session=session), Part, to="assistant", id="7", timeout_s=200)

    node = await shop(sim, concurrency=8)
    with monkeypatch.context() as patch:
        patch.setattr(refunds, "effect", unreachable)
        first = asyncio.create_task(ask(node))
        await sim.sleep(1.0)
        await decide_all(node)
        with pytest.raises(AgentBusError, match="unavailable"):
            await first
    await sim.stop("office")
    assert (await ask(await sim.node("new", agents=[assistant(), desk()]))).text == "done"

"""A person's decision still counts if the turn fails before it has read the decision, and is then reopened."""

import asyncio

import pytest

from agentbus.conversations import Ask, Part
from agentbus.conversations.sessions._session import Session
from agentbus.errors import StorageFailed
from tests.security.approvals.refunds import EFFECTS, Bank, assistant, decide_all, desk
from tests.security.approvals.test_parked_turns import own_and_remote, simulated
from tests.security.approvals.world import waiting


def ask(node, request_id="7"):
    return node.request(Ask(text="refund", session="bert"), Part, to="assistant", id=request_id, timeout_s=200)


async def start_office(sim, name, remote):
    await sim.node(name, agents=[Bank(), assistant(remote=remote), desk()])


async def fail_after_the_decision(sim, monkeypatch, *, remote, approved):
    """Let a parked turn fail while the decision wakes it, and return the customer's node."""

    async def unreadable(_):
        raise StorageFailed("the session cannot be read")

    await start_office(sim, "office", remote)
    node = await sim.node("customer")
    first = asyncio.create_task(ask(node))
    await sim.sleep(5.0)
    with monkeypatch.context() as patch:
        patch.setattr(Session, "restore", unreadable)
        assert await decide_all(node, approved=approved) == 1
        with pytest.raises(StorageFailed, match="cannot be read"):
            await first
    await sim.sleep(5.0)
    assert not EFFECTS
    return node


@own_and_remote
@pytest.mark.parametrize("deployed", [False, True])
@pytest.mark.parametrize("approved", [False, True])
@simulated
async def test_reopened_turn_uses_the_earlier_decision(sim, remote, approved, deployed, monkeypatch):
    node = await fail_after_the_decision(sim, monkeypatch, remote=remote, approved=approved)
    if deployed:
        await sim.stop("office")
        await start_office(sim, "new", remote)
    async with asyncio.timeout(30.0):
        reply = await ask(node)
    assert ("done" if approved else "says no") in reply.text
    assert len(EFFECTS) == approved
    assert not await waiting(node)


@own_and_remote
@simulated
async def test_another_request_cannot_use_the_approval_of_a_failed_turn(sim, remote, monkeypatch):
    node = await fail_after_the_decision(sim, monkeypatch, remote=remote, approved=True)
    second = asyncio.create_task(ask(node, request_id="8"))
    await sim.sleep(5.0)
    assert await decide_all(node, approved=False) == 1
    assert "says no" in (await second).text
    assert not EFFECTS

"""Approvals that depend on the request, and those to which two people must agree."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

from agentbus import Agent, Context, rpc
from agentbus.approvals import two_of
from agentbus.errors import DefinitionError, Refused
from agentbus.security import Enrolment, KeyPair, signed_enrolment
from agentbus.security.approvals import Approvals, verified_answer
from agentbus.testing import Simulation
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest

from .world import ANNA, Recorder, say, waiting

BERT, CARL = KeyPair(b"b" * 32), KeyPair(b"c" * 32)


class Heating(Agent):
    """Asks before it gets hot, or when it does not know how hot it gets."""

    @rpc(Reading, TargetReply, approval="heat", when=lambda reading: 1 / reading.celsius < 0.05)
    async def heat(self, request: Reading, ctx: Context) -> TargetReply:
        return TargetReply(celsius=request.celsius)


class Vault(Agent):
    @rpc(Reading, TargetReply, approval=two_of("treasurer", "auditor", "chair"))
    async def open_door(self, request: Reading, ctx: Context) -> TargetReply:
        return TargetReply(celsius=request.celsius)


class Butler(Agent):
    """Has the vault opened for others."""

    @rpc(TargetRequest, TargetReply)
    async def serve(self, request: TargetRequest, ctx: Context) -> TargetReply:
        return await ctx.request(Reading(celsius=7), TargetReply, to="vault", timeout_s=50)


def test_when_decides_whether_a_person_is_asked() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("house", agents=[Heating(), Approvals([ANNA.public])])
        client = await sim.node("client")
        assert (await client.request(Reading(celsius=10), TargetReply, to="heating")).celsius == 10
        for celsius in (30, 0):  # the second fails in `when`
            heating = asyncio.create_task(client.request(Reading(celsius=celsius), TargetReply, timeout_s=60))
            await sim.sleep(1)
            ((where, call),) = await waiting(client)
            assert (await say(client, where, call)).error == ""
            assert (await heating).celsius == celsius

    Simulation(seed=1).run(scenario)


def enrolled(now_s: float, issuer: KeyPair, pair: KeyPair, name: str, approvals: Sequence[str]) -> bytes:
    enrolment = Enrolment(
        key=pair.key,
        realm="default",
        node=name,
        names=tuple(approvals),
        role="approver",
        issued_s=int(now_s),
        expires_s=int(now_s) + 3600,
        issuer=issuer.key,
    )
    return signed_enrolment(enrolment, issuer)


def test_two_people_agree_each_by_another_approval() -> None:
    issuer = KeyPair.create()

    async def scenario(sim: Simulation) -> None:
        book = Recorder()
        await sim.node("bank", agents=[Vault(), Approvals(issuers={issuer.key: "approver"}), book])
        await sim.node("house", agents=[Butler()])
        client = await sim.node("client")
        served = asyncio.create_task(client.request(TargetRequest(), TargetReply, to="butler", timeout_s=60))
        await sim.sleep(1)
        ((where, call),) = await waiting(client)
        assert (call.approval, call.sender, call.origin) == ("two_of.treasurer.auditor.chair", "butler", "client")
        assert [cause.rpartition(":")[0].partition(":")[0] for cause in call.causes] == ["client", "butler"]
        now_s = client.bus.clock_us() / 1e6

        async def yes(pair: KeyPair, name: str, *approvals: str) -> str:
            enrolment = enrolled(now_s, issuer, pair, name, approvals)
            told = await say(client, where, call, pair=pair, enrolment=enrolment, reason=f"{name} knows")
            await sim.sleep(0.5)
            return told.text

        assert "may approve payments, not" in await yes(CARL, "carl", "payments")
        assert await yes(ANNA, "anna", "treasurer") == ""
        assert "another person must" in await yes(ANNA, "anna", "*")  # the same key
        assert "another person must" in await yes(CARL, "anna", "*")  # the same name
        assert await yes(BERT, "bert", "treasurer") == ""  # nobody but treasurers yet
        assert not served.done()
        ((_, shown),) = await waiting(client)
        assert list(shown.agreed) == ["anna", "bert"]
        assert await yes(CARL, "carl", "chair") == ""
        assert (await served).celsius == 7
        await sim.until(lambda: book.heard)
        (event,) = book.heard
        assert (event.by, event.reason) == ("anna and carl", "anna knows; carl knows")
        proofs = [verified_answer(proof.signed, proof.key) for proof in (*event.earlier_proofs, event.proof)]
        assert [proof.reason for proof in proofs] == ["anna knows", "bert knows", "carl knows"]

    Simulation(seed=1).run(scenario)


def test_one_no_refuses_what_two_must_agree_to() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("bank", agents=[Vault(), Approvals([ANNA.public, BERT.public])])
        client = await sim.node("client")
        for approved in (True, False):
            opened = asyncio.create_task(client.request(Reading(celsius=1), TargetReply, timeout_s=60))
            await sim.sleep(1)
            ((where, call),) = await waiting(client)
            assert (await say(client, where, call)).error == ""
            assert (await say(client, where, call, pair=BERT, approved=approved, reason="it is late")).error == ""
            if approved:
                assert (await opened).celsius == 1
            else:
                with pytest.raises(Refused, match=f"{BERT.public} says no: it is late"):
                    await opened

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("names", [(), ("chair",), ("chair", "chair"), ("chair", "a.b"), (["chair", "auditor"],)])
def test_two_of_needs_two_names(names: Any) -> None:
    with pytest.raises(DefinitionError, match="write two or more different names"):
        two_of(*names)


async def later(_: Reading) -> bool:
    return True


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"when": bool}, "such as approval='payments'"),
        ({"approval": "heat", "when": True}, "not async"),
        ({"approval": "heat", "when": later}, "not async"),
        ({"approval": "two_of.chair"}, "two or more"),
        ({"approval": "two_of.chair.the auditor"}, "the auditor"),
    ],
)
def test_approvals_that_can_not_be(options: Any, says: str) -> None:
    with pytest.raises(DefinitionError, match=says):

        @rpc(Reading, TargetReply, **options)
        async def pay(self: Any, request: Reading, ctx: Context) -> TargetReply:
            return TargetReply()

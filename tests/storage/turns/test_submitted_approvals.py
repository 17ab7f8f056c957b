"""A submitted request waits for its approval as a parked turn."""

from hashlib import sha256

import pytest

from agentbus import DeadlineExceeded, Refused
from agentbus.security.approvals import (
    AnswerReply,
    AnswerRequest,
    Approvals,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)
from tests.entities.journal import simulated
from tests.security.guards import pair_of

from .test_middleware import Order, failed_turns
from .test_refused_callers import allowing
from .test_submitting import BOAT, counting_shop, status, submit

BOSS = pair_of("boss")


async def host(sim, kind, name="a"):
    return await sim.node(name, agents={"shop": kind(), "approvals": Approvals([BOSS.public])})


async def decide(node, *, approved):
    desk = await node.request(WaitingRequest(), WaitingReply, to="approvals")
    [call] = desk.calls
    assert call.payload == BOAT.SerializeToString()
    digest = sha256(call.payload).digest()
    answer = answer_to(desk, call, approved=approved, reason="", at_us=node.bus.clock_us(), payload_sha256=digest)
    await node.request(AnswerRequest(signed=signed_answer(answer, BOSS), key=BOSS.key), AnswerReply, to="approvals")


@simulated
async def test_request_is_approved_once_even_across_crashes(sim):
    kind = counting_shop(charges := [], seconds=100, approval="sales")
    web = await sim.node("web")
    await host(sim, kind)
    turn = await submit(web, kind)
    await sim.sleep(30)
    sim.crash("a")
    await host(sim, kind, "b")
    await sim.sleep(30)
    assert charges == []
    await decide(web, approved=True)
    await sim.sleep(5)
    assert charges == ["boat"]
    sim.crash("b")
    await host(sim, kind, "c")
    assert ((await turn.result()).text, charges) == ("sold", ["boat"])


@pytest.mark.parametrize("refuser", ["person", "middleware"])
@simulated
async def test_refusal_ends_the_turn(sim, refuser):
    web = await host(sim, kind := counting_shop(charges := [], allowing([]), approval="sales"))
    turn = await submit(web, kind)
    await sim.sleep(1)
    await decide(web, approved=refuser != "person")
    with pytest.raises(Refused):
        await turn.result()
    await sim.sleep(10)
    assert (charges, await failed_turns(web)) == ([], [])


@simulated
async def test_unanswered_request_is_listed_and_its_retry_asks_again(sim):
    web = await host(sim, kind := counting_shop(charges := [], approval="sales"))
    turn = await submit(web, kind)
    with pytest.raises(DeadlineExceeded):
        await turn.result()
    await turn.retry()
    await sim.sleep(10)
    assert charges == []
    await decide(web, approved=True)
    assert (await turn.result()).text == "sold"


@simulated
async def test_only_the_selected_requests_wait(sim):
    kind = counting_shop(charges := [], approval="sales", when=lambda order: order.text == "boat", concurrency=1)
    web = await host(sim, kind)
    waiting = await submit(web, kind)
    await (await submit(web, kind, Order(text="pen"), id="8")).result()
    assert (charges, await status(waiting)) == (["pen"], "running")

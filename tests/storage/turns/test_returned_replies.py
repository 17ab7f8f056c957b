"""A durable method that returns its reply looks like any other method with one reply."""

import asyncio
import json

import nats
import pytest

from agentbus import Agent, Message, Node, rpc
from agentbus.errors import HandlerFailed
from agentbus.storage.turns import TurnNotFound
from harness.nats_server import NatsServer
from tests.entities.journal import simulated


class Booking(Message, package="returned"):
    guest: str = ""
    wait_s: float = 0.0


class Hotel(Agent):
    def __init__(self, booked):
        self.booked = booked

    @rpc(Booking, Booking, durable=True)
    async def book(self, booking, ctx):
        await ctx.step("book", self.booked.append, booking.guest)
        await ctx.sleep(booking.wait_s)
        return Booking(guest=booking.guest.upper()) if booking.guest else None


@pytest.mark.parametrize("wait_s", [20, 70])
@simulated
async def test_returned_reply_survives_a_crash_and_is_stored(sim, wait_s):
    def book():
        return web.request(Hotel.book, Booking(guest="ann", wait_s=wait_s), to="hotel", id="7", timeout_s=100)

    booked = []
    web = await sim.node("web")
    await sim.node("old", agents=[Hotel(booked)])
    reply = asyncio.ensure_future(book())
    await sim.sleep(2)
    sim.crash("old")
    await sim.node("new", agents=[Hotel(booked)])
    assert ((await reply).guest, (await book()).guest, booked) == ("ANN", "ANN", ["ann"])


@simulated
async def test_returning_method_runs_turns_concurrently(sim):
    node = await sim.node("host", agents=[Hotel([])])
    requests = [node.request(Booking(guest="ann", wait_s=0.4), Booking, timeout_s=1) for _ in range(5)]
    assert [reply.guest for reply in await asyncio.gather(*requests)] == ["ANN"] * 5


@simulated
async def test_returning_method_is_not_described_as_streaming(sim):
    (book,) = (await (await sim.node("host", agents=[Hotel([])])).describe("hotel")).behaviors
    assert (book.durable, book.parts, book.joins) == (True, False, False)


@simulated
async def test_missing_reply_names_the_remedy(sim):
    node = await sim.node("host", agents=[Hotel([])])
    with pytest.raises(HandlerFailed, match=r"book returned nothing\. Write `return Booking"):
        await node.request(Booking(), Booking)


@pytest.mark.slow
async def test_plain_nats_client_gets_one_reply(tmp_path):
    server = NatsServer(tmp_path)
    server.start()
    try:
        async with Node(server.url, agents=[Hotel([])]), await nats.connect(server.url) as client:
            subject = "default.to.hotel.returned-Booking"
            reply = await client.request(subject, b'{"guest": "ann"}', 60, headers={"Content-Type": "application/json"})
        assert json.loads(reply.data) == {"guest": "ANN"}
        assert "Agentbus-Part" not in reply.headers
    finally:
        server.stop(kill=True)


@simulated
async def test_turn_is_found_by_the_id_of_its_request_or_of_its_stream(sim):
    node = await sim.node("host", agents=[Hotel([])])
    await node.request(Booking(guest="ann"), Booking, to="hotel", id="7")
    with pytest.raises(TurnNotFound, match="Pass the id= of the request"):
        await node.turn_state("8", Booking)
    assert (await node.turn_state("7", Booking)).status == "completed"
    async with node.stream(Booking(guest="ann"), Booking, to="hotel", id="7") as answer:
        await anext(answer)
    async with node.follow(answer.id, Booking) as stored:
        assert (await anext(stored)).guest == "ANN"

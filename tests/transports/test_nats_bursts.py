"""Messages that are stored together share acknowledgements, and each learns its own place."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from agentbus.transports._interface import Stored, StoredMessage, StreamSpec
from agentbus.transports.nats._transport import NatsTransport
from harness.nats_server import NatsServer

from .conftest import Connect
from .nats_world import until

SPEC = StreamSpec(name="log", subjects=("log.>",), bursts=True)
LANES = 50


async def fill(transport: NatsTransport, name: str, each: int) -> dict[bytes, Stored]:
    """Stores `each` messages in each of `LANES` tasks."""
    places: dict[bytes, Stored] = {}

    async def lane(number: int) -> None:
        for index in range(each):
            body = f"{name}:{number}:{index}".encode()
            places[body] = await transport.store(f"log.{name}", body, message_id=body.decode(), timeout_s=60.0)

    async with asyncio.TaskGroup() as group:
        for number in range(LANES):
            group.create_task(lane(number))
    return places


async def kept(transport: NatsTransport, count: int) -> dict[bytes, int]:
    """The numbers of all messages; fails if one is there twice."""
    messages: list[StoredMessage] = []
    following = await transport.follow("log", ["log.>"], messages.append, after=0)
    await until(lambda: len(messages) >= count, "all read")
    following.stop()
    found = {message.body: message.sequence for message in messages}
    assert len(found) == len(messages) == count
    return found


def bursts(transport: NatsTransport) -> Any:
    return transport._stream.bursts_to("log.a")


async def test_a_burst_has_few_acknowledgements_and_each_message_its_place(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(SPEC)
    places: dict[bytes, Stored] = {}
    for turn in range(20):  # all lanes begin together: single acknowledgements that come one by one would spread them
        places |= await fill(transport, f"a{turn}", 1)
    assert transport.statistics().received < 20 * LANES / 2
    assert {body: place.sequence for body, place in places.items()} == await kept(transport, 20 * LANES)
    assert {(place.stream, place.duplicate) for place in places.values()} == {("log", False)}


async def test_a_message_with_headers_learns_among_bursts_that_its_id_was_taken(
    nats_server: NatsServer, connect: Connect
) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(SPEC)
    await transport.store("log.a", b"another's", message_id="17")

    taken: list[int] = []

    async def lane(start: int) -> None:
        for number in range(start, 40, 8):
            if (await transport.store("log.a", b"", message_id=f"{number}", headers={})).duplicate:
                taken.append(number)

    await asyncio.gather(fill(transport, "b", 10), *(lane(start) for start in range(8)))
    assert taken == [17]


async def test_places_are_right_while_others_write(nats_server: NatsServer, connect: Connect) -> None:
    transports = [await connect(nats_server.url) for _ in range(3)]
    for transport in transports:
        await transport.ensure_stream(SPEC)
    filled = await asyncio.gather(*(fill(transport, f"t{place}", 10) for place, transport in enumerate(transports)))
    places = {body: place for each in filled for body, place in each.items()}
    assert {body: place.sequence for body, place in places.items()} == await kept(transports[0], 30 * LANES)
    assert not any(place.duplicate for place in places.values())


async def test_a_stream_that_takes_no_bursts_gets_each_message_once(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(SPEC)
    loop = asyncio.get_running_loop()
    found = await transport._stream.api("STREAM.INFO.log", {}, "info", loop.time() + 60.0)
    config = {**found["config"], "allow_batched": False}
    await transport._stream.api("STREAM.UPDATE.log", config, "update", loop.time() + 60.0)
    places = await fill(transport, "a", 10)
    assert {body: place.sequence for body, place in places.items()} == await kept(transport, 10 * LANES)


async def test_a_stream_of_an_earlier_release_is_allowed_bursts(nats_server: NatsServer, connect: Connect) -> None:
    old, new = await connect(nats_server.url), await connect(nats_server.url)
    earlier = StreamSpec(name="log", subjects=("log.>",))
    await old.ensure_stream(earlier)
    await old.store("log.a", b"before", message_id="before")
    await new.ensure_stream(SPEC)
    await old.ensure_stream(earlier)  # which changes nothing about that
    loop = asyncio.get_running_loop()
    found = await new._stream.api("STREAM.INFO.log", {}, "info", loop.time() + 60.0)
    assert found["config"]["allow_batched"] is True
    await fill(new, "a", 4)
    assert (await kept(old, 4 * LANES + 1))[b"before"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("kill", [True, False])
async def test_a_broker_that_restarts_in_between_has_each_message_once(
    nats_server: NatsServer, connect: Connect, kill: bool
) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(SPEC)
    filling = asyncio.create_task(fill(transport, "a", 40))
    for number in (3, 20):
        await until(lambda least=number: filling.done() or bursts(transport)._next >= least, "bursts are under way")
        await asyncio.to_thread(nats_server.restart, kill=kill)
    places = await filling
    assert {body: place.sequence for body, place in places.items()} == await kept(transport, 40 * LANES)


async def test_a_message_too_large_spoils_no_other(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(SPEC)
    await fill(transport, "a", 2)

    async def one(number: int) -> object:
        size = transport.max_payload + 1 if number == 10 else 1
        return await transport.store("log.b", bytes(size), message_id=f"b{number}", timeout_s=60.0)

    ends = await asyncio.gather(*(one(number) for number in range(30)), return_exceptions=True)
    assert [type(end).__name__ for end in ends] == 10 * ["Stored"] + ["PayloadTooLarge"] + 19 * ["Stored"]


async def test_what_waits_for_a_burst_ends_with_the_transport(nats_server: NatsServer, connect: Connect) -> None:
    transport = await connect(nats_server.url)
    await transport.ensure_stream(SPEC)
    await fill(transport, "a", 2)
    nats_server.pause()
    together = bursts(transport)
    together.crowded, before = True, together._next
    filling = asyncio.create_task(fill(transport, "b", 2))
    await until(lambda: together._next > before, "a burst is under way")
    await transport.close(timeout_s=0.1)
    with pytest.raises(ExceptionGroup, match="unhandled errors"):
        await filling
    nats_server.resume()
    assert not together._under_way

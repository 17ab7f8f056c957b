"""The search for the events that consumers have passed while their server's log was damaged."""

import asyncio
import shutil

import pytest

from agentbus.security.realm._skipped_events import skipped_events, stored_positions
from agentbus.transports.nats._snapshots import call, private_inbox, request
from harness.damaged_stores import blocks_of
from harness.waiting import until
from tests.transports.test_store_check import filled

pytestmark = pytest.mark.slow
LOG = "agentbus_plant_log"


async def create(transport, name, **settings):
    config = {"durable_name": name, "ack_policy": "explicit", **settings}
    await call(transport, f"CONSUMER.CREATE.{LOG}.{name}", {"stream_name": LOG, "config": config})


async def receive_events(transport, name, count, unsettled=0):
    with private_inbox(transport) as (inbox, receive):
        transport.send(f"$JS.API.CONSUMER.MSG.NEXT.{LOG}.{name}", b"%d" % count, inbox)
        for reply in [(await receive())[2] for _ in range(count)][unsettled:]:
            await request(transport, reply, b"")


async def positions_after(data, **expected):
    def found():
        return {folder.name: position[1:] for folder, position in stored_positions(data).items()}

    await until(lambda: expected.items() <= found().items())
    return stored_positions(data)


def flip_bit_of_event_20(blocks):
    content = bytearray(blocks[1].read_bytes())
    content[content.index(b"Number: 19") + 100] ^= 1
    blocks[1].write_bytes(content)


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (flip_bit_of_event_20, {"all": "20 to 30", "midway": "20 to 25", "filtered": "23 to 30", "open": "20 to 30"}),
        (
            lambda blocks: blocks[1].unlink(),
            {"all": "16 to 30", "midway": "16 to 25", "filtered": "16 to 30", "open": "16 to 30"},
        ),
        (lambda blocks: None, {}),
    ],
    ids=["flipped bit", "lost file", "intact"],
)
async def test_search_lists_only_the_lost_events_that_were_passed_since_the_last_check(tmp_path, fault, expected):
    healthy, damaged = tmp_path / "healthy", tmp_path / "damaged"
    async with filled(healthy, **{LOG: {"max_bytes": 100_000}}) as transport:
        await asyncio.gather(*(create(transport, name) for name in ("all", "midway", "earlier", "behind", "open")))
        await create(transport, "filtered", filter_subject=f"{LOG}.1")
        await receive_events(transport, "earlier", 35)
        await receive_events(transport, "open", 35, unsettled=1)
        await positions_after(healthy, earlier=(35, 35), open=(0, 35))
        intact = {damaged / folder.relative_to(healthy): each for folder, each in stored_positions(healthy).items()}
        for name, count in {"all": 40, "midway": 25, "earlier": 5, "behind": 10, "filtered": 6}.items():
            await receive_events(transport, name, count)
        await positions_after(
            healthy, all=(40, 40), midway=(25, 25), earlier=(40, 40), behind=(10, 10), filtered=(37, 37)
        )
        await call(transport, f"STREAM.MSG.DELETE.{LOG}", {"seq": 3})  # No server has it.
        shutil.copytree(healthy / "jetstream", damaged / "jetstream")
        fault(blocks_of(damaged, LOG))
        assert await skipped_events(transport, damaged) == []  # The server has not run with this store.
        assert await skipped_events(transport, damaged, intact) == [
            f"possibly skipped by consumer {name}: events {events} of {LOG}"
            for name, events in sorted(expected.items())
        ]

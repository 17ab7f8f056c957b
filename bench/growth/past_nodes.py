"""The cost of an enrolment and of reading the register, after many containers have come and gone."""

from __future__ import annotations

import asyncio
import os
import tempfile
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Any, cast

from agentbus.errors import Busy, Conflict, DeadlineExceeded
from agentbus.security.realm._operator_records import local_replica, read_replica
from agentbus.security.realm._register_records import NodeRecord
from agentbus.security.realm._register_stream import RegisterStream
from agentbus.security.realm._server_push_and_drift import connect_as
from agentbus.transport import Transport
from harness.machine_fleet import DAY_S, Fleet, now

from .._harness.frame import Ground, Measures
from .._harness.processes import child
from ..child import Channel
from .sweep import Cost, Sweep

ENROLMENTS = 3
WRITERS = 50


class RoundTripCounter:
    """Passes reads to a transport, and counts the longest series of reads that have run one after the other."""

    def __init__(self, transport: Transport) -> None:
        self.last = transport.last
        self.round_trips = 1  # The reader first calls `last`.
        self._transport = transport

    async def after(self, *arguments: Any, **options: Any) -> Any:
        earlier = self.round_trips
        found = await self._transport.after(*arguments, **options)
        self.round_trips = max(self.round_trips, earlier + 1)
        return found


def past_record(model: NodeRecord, name: str) -> bytes:
    """Return a copy of a real record for another node, which has left an hour ago."""
    assert model.member is not None
    member = replace(model.member, key=os.urandom(32), node=name, issued_s=now() - 7200, until_s=now() - 3600)
    return replace(model, absent=True, entries=replace(model.entries, members=(member,))).encode()


async def add_past_nodes(fleet: Fleet, count: int) -> None:
    """Store the records, and wait until the enroller has read them."""
    await fleet.admitted("first")
    model = (await read_replica(fleet.realm, now())).nodes()["first"]
    async with connect_as(fleet.realm, "enroller", now(), 30.0) as transport:

        async def write(numbers: range) -> None:
            for name in (f"past-{number}" for number in numbers):
                record = past_record(model, name)
                await transport.store(f"plant.register.node.{name}", record, message_id=name, ttl_s=DAY_S, timeout_s=60)

        await asyncio.gather(*(write(range(start, count, WRITERS)) for start in range(WRITERS)))
    with suppress(Conflict):  # The enroller refuses a taken name only after it has read the whole register.
        while True:
            with suppress(Busy, DeadlineExceeded):
                await fleet.join("first")


async def enrol_and_read(channel: Channel, *, past_nodes: int) -> Measures:
    """Run in a child process, which hosts both the enroller and the newcomers."""
    with tempfile.TemporaryDirectory() as folder:
        async with Fleet(Path(folder)) as fleet:
            await fleet.start()
            await add_past_nodes(fleet, past_nodes)
            costs_s: list[float] = []
            failed = 0
            for number in range(ENROLMENTS):
                began_s = time.process_time()
                try:
                    await fleet.join(f"new-{number}")
                except Busy, DeadlineExceeded:
                    failed += 1
                costs_s.append(time.process_time() - began_s)
            async with connect_as(fleet.realm, "operator", now(), 30.0) as transport:
                counter = RoundTripCounter(transport)
                await RegisterStream(local_replica(fleet.realm)).read(cast("Transport", counter))
    return {"cpu_ms": median(costs_s) * 1000, "failed": failed, "round_trips": counter.round_trips}


async def run(ground: Ground, size: int, packages: Path) -> Measures:
    target = f"{__name__}:enrol_and_read"
    async with child(target, {"past_nodes": size}, deadline_s=600.0, packages=packages) as process:
        results = await process.expect("done")
    return {measure: results[measure] for measure in ("cpu_ms", "failed", "round_trips")}


SWEEPS = (
    Sweep(
        name="past-nodes",
        title="Enrolments",
        method=(
            "One machine's register holds copies of a real record, for nodes that have left. The CPU time is the "
            f"median of {ENROLMENTS} attempts to join, for the enroller and the newcomer together. The operator then "
            "reads the register, as for a revocation."
        ),
        grows="past nodes",
        sizes=(100, 1_000, 10_000),
        run=run,
        costs=(
            Cost(measure="cpu_ms", unit="CPU ms per enrolment", bar=400),
            Cost(measure="failed", unit="enrolments that timed out", bar=0),
            Cost(measure="round_trips", unit="round trips to read the register"),
        ),
    ),
)

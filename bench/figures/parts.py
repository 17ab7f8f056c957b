"""Answers in parts: how fast, how soon, how many at once; and what happens when one of the two sides has gone."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from contextlib import AsyncExitStack
from functools import partial
from random import Random
from statistics import median

from ..frame import Comparison, Figure, Ground, Measures, Side
from ..pairs import answered, delivered
from ..processes import child
from ..sides.samples import EVERY_S, PART_BYTES

OURS = "bench.sides.speaking"
RAW = "bench.sides.raw_nats"
COUNT = 300_000
ANSWERS = 1_000
SECONDS = 6.0
"""How long each of many answers takes."""
LEAVES = 20
READ = 200
"""Parts that are read before the reader leaves."""
KILLS = 6
SUSTAINED = 0.995 * ANSWERS / EVERY_S
"""Parts a second that are as many as were due: up to one in 200 may fall on the other side of the edges."""


async def _read(ground: Ground, how: str, **options: float) -> Measures:
    common = {"url": ground.url, "realm": ground.fresh("parts")}
    return await answered(f"{OURS}:answer_in_parts", common, f"{OURS}:{how}", {**common, **options})


async def ours(ground: Ground) -> Measures:
    """One answer of agentbus."""
    return await _read(ground, "read_parts", count=ground.count(COUNT, 10_000))


async def raw(ground: Ground) -> Measures:
    """nats-py publishing as many payloads one by one."""
    common = {"url": ground.url, "subject": ground.fresh("raw-parts"), "count": ground.count(COUNT, 10_000)}
    return await delivered(f"{RAW}:hear_numbers", common, f"{RAW}:publish_numbers", {**common, "size": PART_BYTES})


async def first(ground: Ground) -> Measures:
    """First parts and whole answers in turn."""
    return await _read(ground, "read_first_parts", count=ground.count(3_000, 100))


async def many(ground: Ground) -> Measures:
    """Many answers at once, and the part of a core that each process needs for them."""
    seconds = ground.count(100, 15) / 100 * SECONDS
    measured = await _read(ground, "read_many", answers=ground.count(ANSWERS, 50), seconds=seconds)
    cores = {f"{who}_cores": measured[f"{who}_cpu_s"] / seconds for who in ("writer", "reader")}
    return {**measured, **cores}


async def left(ground: Ground, pause_s: float) -> Measures:
    """A reader that leaves, an agent that passes on the answer of another, and that other, in three processes."""
    common = {"url": ground.url, "realm": ground.fresh("left")}
    options = {**common, "pause_s": pause_s}
    after: list[int] = []
    ends: list[float] = []
    async with (
        child(f"{OURS}:speak_endlessly", {**options, "name": "source", "source": ""}) as source,
        child(f"{OURS}:speak_endlessly", {**options, "name": "relay", "source": "source"}) as relay,
    ):
        speakers = (source, relay)
        for speaker in speakers:
            await speaker.expect("ready")
        async with child(f"{OURS}:leave_early", {**common, "parts": READ}) as reader:
            await reader.expect("ready")
            for _ in range(ground.count(LEAVES, 2)):
                reader.tell(go=True)
                left_s = float((await reader.expect("left"))["left_s"])
                for speaker in speakers:
                    speaker.tell(left_s=left_s)
                told = [await speaker.expect("ended") for speaker in speakers]
                after.append(sum(int(each["after"]) for each in told))
                ends.append(max(float(each["ended_s"]) for each in told) - left_s)
                reader.tell(go=True)
            reader.tell(stop=True)
            trip_s = float((await reader.expect("done"))["trip_s"])
        for speaker in speakers:
            speaker.tell(stop=True)
            await speaker.expect("done")
    return {
        "after": median(after),
        "most_after": max(after),
        "trips": median(ends) / trip_s,
        "ended_ms": median(ends) * 1e3,
        "slowest_ms": max(ends) * 1e3,
        "trip_ms": trip_s * 1e3,
    }


async def killed(ground: Ground, membership: bool) -> Measures:
    """Some answering processes, killed one after the other at random moments, and a reader of them all."""
    common = {"url": ground.url, "realm": ground.fresh("killed"), "membership": membership}
    names = [f"metronome-{place}" for place in range(ground.count(KILLS, 1))]
    moments = Random(ground.url)
    took: list[float] = []
    async with AsyncExitStack() as stack:
        speakers = [
            await stack.enter_async_context(child(f"{OURS}:answer_in_parts", {**common, "name": name}))
            for name in names
        ]
        for speaker in speakers:
            await speaker.expect("ready")
        reader = await stack.enter_async_context(child(f"{OURS}:read_until_death", {**common, "names": names}))
        await reader.expect("ready")
        for name, speaker in zip(names, speakers, strict=True):
            await asyncio.sleep(0.5 + moments.random())
            at = time.monotonic()
            os.kill(speaker.pid, signal.SIGKILL)
            reported = await reader.expect("reported")
            if reported["name"] != name:
                raise RuntimeError(f"{reported['name']} lives and was reported: {reported['why']}")
            took.append(float(reported["at_s"]) - at)
        await reader.expect("done")
    return {"median_s": median(took), "longest_s": max(took)}


FIGURES = (
    Figure(
        name="parts",
        title="Parts of one answer, against raw nats-py",
        method=(
            f"One answer of {COUNT:,} parts of {PART_BYTES} bytes, each made anew, from an agent in another process; "
            "from the request to the last part in `async for`. Raw: `await nc.publish(subject, payload)` of numbered "
            "payloads of the same size to a coroutine callback in another process, from the first publish to the last "
            "call. Both readers check the order of all."
        ),
        sides=(Side("agentbus", ours), Side("nats-py", raw)),
        comparisons=(
            Comparison(
                title="parts of one answer",
                measure="rate",
                unit="parts/s",
                ours="agentbus",
                theirs="nats-py",
                bar=1.0,
            ),
        ),
    ),
    Figure(
        name="first-part",
        title="The first part of an answer, against a whole answer",
        method=(
            "3,000 requests for a whole answer of 32 bytes and 3,000 for two parts, in turn, to one agent in another "
            "process. The median time to the first part, divided by that to the whole answer."
        ),
        sides=(Side("agentbus", first),),
        comparisons=(
            Comparison(
                title="from the request to the first part",
                measure="to_whole",
                unit="x one request",
                ours="agentbus",
                better="less",
                bar=1.3,
            ),
            Comparison(title="the same, p50", measure="first_us", unit="us", ours="agentbus", better="less"),
        ),
    ),
    Figure(
        name="left",
        title="A reader leaves an answer that passes through two agents",
        method=(
            f"The reader, an agent that passes on the parts of another's answer, and that other agent are in three "
            f"processes. The reader leaves after {READ} parts, {LEAVES} times. Counted are the parts that both "
            "generators made after that moment, in the median; and the time until both had ended, as a multiple of the "
            "p50 of a request to the agent in the middle. One source makes a part each millisecond, the other as many "
            "as the credit of its reader allows."
        ),
        sides=(
            Side("a part each ms", partial(left, pause_s=0.001)),
            Side("without a pause", partial(left, pause_s=0.0)),
        ),
        comparisons=(
            Comparison(
                title="parts made after the reader left, one each ms",
                measure="after",
                unit="parts",
                ours="a part each ms",
                better="less",
                bar=2.0,  # one that is in progress in each of the two generators
            ),
            Comparison(
                title="until both generators have ended",
                measure="trips",
                unit="x one request",
                ours="a part each ms",
                better="less",
            ),
            Comparison(
                title="parts made after the reader left, made without a pause",
                measure="after",
                unit="parts",
                ours="without a pause",
                better="less",
            ),
            Comparison(
                title="until both of these have ended",
                measure="trips",
                unit="x one request",
                ours="without a pause",
                better="less",
            ),
        ),
        rounds=3,
    ),
    Figure(
        name="killed",
        title="The process that answers is killed",
        method=(
            f"{KILLS} processes answer one reader with a part every 50 ms each. They are killed by SIGKILL, one after "
            "the other at random moments; from the signal to the error in the reader's `async for`."
        ),
        sides=(
            Side("agentbus", partial(killed, membership=False)),
            Side("with Membership(local())", partial(killed, membership=True)),
        ),
        comparisons=(
            Comparison(
                title="until a killed process is reported, the longest",
                measure="longest_s",
                unit="s",
                ours="agentbus",
                better="less",
                bar=3.2,
            ),
            Comparison(
                title="with Membership(local()), the longest",
                measure="longest_s",
                unit="s",
                ours="with Membership(local())",
                better="less",
                bar=3.2,
            ),
            Comparison(
                title="with Membership(local()), median",
                measure="median_s",
                unit="s",
                ours="with Membership(local())",
                better="less",
                bar=1.5,
            ),
        ),
        rounds=3,
    ),
    Figure(
        name="answers",
        title="1,000 answers at once",
        method=(
            f"One agent gives {ANSWERS:,} answers at once, each with one part every 50 ms for {SECONDS:g} s, to one "
            "reader in another process. The rate and the latencies are caused by the middle two thirds. The time in a "
            "part is when it was due by the writer's schedule, so a writer that falls behind does not hide it; 'from "
            "its making' counts from the moment at which it was made. The processor time is that of a whole process."
        ),
        sides=(Side("agentbus", many),),
        comparisons=(
            Comparison(
                title="1,000 answers at once, parts",
                measure="rate",
                unit="parts/s",
                ours="agentbus",
                bar=SUSTAINED,
            ),
            Comparison(
                title="a part, p99 from when it was due",
                measure="due_p99_ms",
                unit="ms",
                ours="agentbus",
                better="less",
                bar=100.0,
            ),
            Comparison(
                title="a part, p99 from its making",
                measure="sent_p99_ms",
                unit="ms",
                ours="agentbus",
                better="less",
                bar=100.0,
            ),
            Comparison(
                title="processor time of the writer",
                measure="writer_cores",
                unit="cores",
                ours="agentbus",
                better="less",
            ),
            Comparison(
                title="processor time of the reader",
                measure="reader_cores",
                unit="cores",
                ours="agentbus",
                better="less",
            ),
        ),
        rounds=3,
    ),
)

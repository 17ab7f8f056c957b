"""The agentbus side of the streaming reply figures.

Every reader checks that the chunks arrive in order. A gap makes the figure fail.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Sequence
from random import Random
from statistics import median, quantiles
from typing import Any

from agentbus import Agent, AgentBusError, Context, Node, rpc
from agentbus.membership import Membership, local
from examples.bench.v1.bench_pb2 import Answer, Load, Question, Work
from harness.waiting import poll_until

from ..child import Channel
from .samples import EVERY_S, PART_BYTES, REQUEST_BYTES, octets

FIRST = 100_000
"""The number of the first chunk of a reply, chosen so that the following chunks have the same encoded size."""
FILLING = octets(PART_BYTES - 6)
ENDLESS = 1_000_000
"""A number of chunks that no reader reads to the end."""
REMEMBERED = 100_000
"""The number of chunk timestamps to store. This is far more than a reader's flow-control credit."""
PATIENCE_S = 10.0
"""The longest time for which a generator may keep running without a reader."""


class Speaker(Agent):
    """Sends an ordinary reply, or a streaming reply with the requested number of chunks."""

    @rpc(Question, Answer)
    async def echo(self, question: Question, ctx: Context) -> Answer:
        return Answer(number=question.number, body=question.body)

    @rpc(Work, Answer)
    async def say(self, work: Work, ctx: Context) -> AsyncIterator[Answer]:
        for number in range(FIRST, FIRST + work.number):
            yield Answer(number=number, body=FILLING)


class Metronome(Agent):
    """Streams the requested number of chunks, one every `EVERY_S` seconds.

    Each reply starts at a random time within the first `EVERY_S`.
    """

    def __init__(self) -> None:
        self._random = Random(1)

    @rpc(Load, Load, concurrency=2_000)
    async def tick(self, asked: Load, ctx: Context) -> AsyncIterator[Load]:
        clock = time.monotonic
        began = clock() + self._random.random() * EVERY_S
        for number in range(asked.number):
            due = began + number * EVERY_S
            now = clock()
            if due > now:
                await asyncio.sleep(due - now)
                now = clock()
            yield Load(generator=asked.generator, number=number, due_s=due, sent_s=now)


class Endless(Agent):
    """Streams chunks for as long as a reader reads them, and records when it produced each chunk.

    Args:
        pause_s: the pause between two chunks, or 0 to produce as many as the reader's credit allows.
        source: the agent whose reply this agent relays, or an empty string to produce the chunks itself.
    """

    def __init__(self, pause_s: float, source: str) -> None:
        self._pause_s = pause_s
        self._source = source
        self.made: deque[float] = deque(maxlen=REMEMBERED)
        self.ended: asyncio.Queue[float] = asyncio.Queue()

    @rpc(Work, Answer)
    async def flow(self, work: Work, ctx: Context) -> AsyncIterator[Answer]:
        try:
            if self._source:
                async with ctx.stream(work, Answer, to=self._source) as parts:
                    async for part in parts:
                        self.made.append(time.monotonic())
                        yield part
            for number in range(FIRST, FIRST + ENDLESS):
                self.made.append(time.monotonic())
                yield Answer(number=number, body=FILLING)
                if self._pause_s:
                    await asyncio.sleep(self._pause_s)
        finally:
            self.ended.put_nowait(time.monotonic())


async def answer_in_parts(
    channel: Channel, *, url: str, realm: str, name: str = "metronome", membership: bool = False
) -> dict[str, Any]:
    """Host a `Speaker` and a `Metronome` called `name` until stopped, and return the CPU time used."""
    agents: dict[str, Agent] = {f"{name}-speaker": Speaker(), name: Metronome()}
    if membership:
        agents["membership"] = Membership(local())
    async with Node(url, realm=realm, agents=agents):
        channel.tell("ready")
        began = time.process_time()
        await channel.told()
        return {"writer_cpu_s": time.process_time() - began}


async def read_parts(channel: Channel, *, url: str, realm: str, count: int) -> dict[str, Any]:
    """Read one reply of `count` chunks, and return the rate from the request to the last chunk."""
    async with Node(url, realm=realm) as node:
        await node.request(Question(number=1), Answer, to="metronome-speaker")
        channel.tell("ready")
        await channel.told()
        came = 0
        began = time.monotonic()
        async with node.stream(Work(number=count), Answer, to="metronome-speaker") as answer:
            async for part in answer:
                if part.number != FIRST + came:
                    raise out_of_order(part.number, FIRST + came)
                came += 1
        took = time.monotonic() - began
    return {"rate": came / took, "lost": count - came}


async def read_first_parts(channel: Channel, *, url: str, realm: str, count: int) -> dict[str, Any]:
    """Alternate between requesting an ordinary reply and a reply of two chunks, `count` times each."""
    question, work = Question(number=123456, body=octets(REQUEST_BYTES - 6)), Work(number=2)
    clock = time.perf_counter
    firsts: list[float] = []
    wholes: list[float] = []
    lost = 0
    async with Node(url, realm=realm) as node:
        for turn in range(-max(64, count // 10), count):
            if not turn:
                firsts.clear()
                wholes.clear()
                channel.tell("ready")
                await channel.told()
            began = clock()
            await node.request(question, Answer, to="metronome-speaker")
            wholes.append(clock() - began)
            began = clock()
            async with node.stream(work, Answer, to="metronome-speaker") as answer:
                first = await anext(answer)
                firsts.append(clock() - began)
                numbers = [first.number, *[part.number async for part in answer]]
            lost += work.number - len(numbers)
            if numbers != sorted(numbers):
                raise out_of_order(*numbers)
    first_s, whole_s = median(firsts), median(wholes)
    return {"first_us": first_s * 1e6, "whole_us": whole_s * 1e6, "to_whole": first_s / whole_s, "lost": lost}


async def speak_endlessly(
    channel: Channel, *, url: str, realm: str, name: str, source: str, pause_s: float
) -> dict[str, Any]:
    """Host one `Endless` agent.

    The parent sends the time at which the reader left. This process then reports when its generator ended, and how many
    chunks the generator produced after the reader left.
    """
    agent = Endless(pause_s, source)
    async with Node(url, realm=realm, agents={name: agent, f"{name}-speaker": Speaker()}):
        channel.tell("ready")
        while left := (await channel.told()).get("left_s"):
            async with asyncio.timeout(PATIENCE_S):
                ended = await agent.ended.get()
            channel.tell("ended", ended_s=ended, after=sum(made > left for made in agent.made))
    return {}


async def leave_early(channel: Channel, *, url: str, realm: str, parts: int) -> dict[str, Any]:
    """On each command from the parent, read `parts` chunks, leave, report the time, and measure the round trip."""
    trips: list[float] = []
    async with Node(url, realm=realm) as node:
        await node.request(Question(number=1), Answer, to="relay-speaker")
        channel.tell("ready")
        while not (await channel.told()).get("stop"):
            came = 0
            async with node.stream(Work(), Answer, to="relay") as answer:
                async for part in answer:
                    if part.number != FIRST + came:
                        raise out_of_order(part.number, FIRST + came)
                    came += 1
                    if came == parts:
                        break
                left = time.monotonic()
            channel.tell("left", left_s=left)
            await channel.told()
            for _ in range(20):
                began = time.perf_counter()
                await node.request(Question(number=1), Answer, to="relay-speaker")
                trips.append(time.perf_counter() - began)
    return {"trip_s": median(trips)}


async def read_until_death(
    channel: Channel, *, url: str, realm: str, names: Sequence[str], membership: bool
) -> dict[str, Any]:
    """Read a streaming reply from each `Metronome`, and report when each reply fails."""
    reading = 0

    async def read(node: Node, name: str) -> None:
        nonlocal reading
        came = 0
        try:
            async with node.stream(Load(number=ENDLESS), Load, to=name) as answer:
                async for part in answer:
                    if part.number != came:
                        raise out_of_order(part.number, came)
                    reading += not came
                    came += 1
        except AgentBusError as error:
            channel.tell("reported", name=name, at_s=time.monotonic(), why=f"{type(error).__name__}: {error}")

    async with Node(url, realm=realm, agents=[Membership(local())] if membership else []) as node:
        if membership:
            await poll_until(lambda: all(node.peers.get(name) for name in names), poll_s=0.02)
        async with asyncio.TaskGroup() as readers:
            for name in names:
                readers.create_task(read(node, name))
            await poll_until(lambda: reading == len(names), poll_s=0.02)
            channel.tell("ready")
    return {}


async def read_many(channel: Channel, *, url: str, realm: str, answers: int, seconds: float) -> dict[str, Any]:
    """Read many streaming replies at once. Only chunks that were due in the middle two thirds of the run count."""
    count = round(seconds / EVERY_S)
    clock = time.monotonic
    came: list[tuple[float, float, float]] = []

    async def read(node: Node, place: int) -> None:
        due = 0
        async with node.stream(Load(generator=place, number=count), Load, to="metronome") as answer:
            async for part in answer:
                came.append((clock(), part.sent_s, part.due_s))
                if part.number != due or part.generator != place:
                    raise out_of_order(part.number, due)
                due += 1

    async with Node(url, realm=realm) as node:
        await node.request(Question(number=1), Answer, to="metronome-speaker")
        channel.tell("ready")
        await channel.told()
        began = time.process_time()
        async with asyncio.TaskGroup() as readers:
            for place in range(answers):
                readers.create_task(read(node, place))
        busy = time.process_time() - began
    begin = min(due for _, _, due in came) + seconds / 6
    end = begin + seconds * 2 / 3
    due = quantiles([at - due for at, _, due in came if begin <= due < end], n=100)
    sent = quantiles([at - sent for at, sent, due in came if begin <= due < end], n=100)
    arrived = sum(begin <= at < end for at, _, _ in came)
    wanted = sum(begin <= due < end for _, _, due in came)
    return {
        "rate": min(arrived, wanted) / (end - begin),  # Catching up on a backlog must not raise the rate.
        "due_p99_ms": due[98] * 1e3,
        "sent_p99_ms": sent[98] * 1e3,
        "sent_p50_ms": sent[49] * 1e3,
        "reader_cpu_s": busy,
        "lost": answers * count - len(came),
    }


def out_of_order(*numbers: int) -> RuntimeError:
    """Return the error for a chunk that arrived out of order."""
    return RuntimeError(f"chunks arrived out of order: {numbers}")

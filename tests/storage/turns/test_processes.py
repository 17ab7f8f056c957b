"""Turns on a real nats-server: processes are killed, and nodes have identities."""

from __future__ import annotations

import asyncio
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncGenerator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.errors import HandlerFailed, Unauthorized
from harness.nats_server import NatsServer
from harness.realm_servers import World

from .world import Ask, Books, Clerk, Part, whole


@pytest.fixture
def server(tmp_path: Path) -> Iterator[NatsServer]:
    made = NatsServer(tmp_path)
    made.start()
    yield made
    made.stop(kill=True)


@asynccontextmanager
async def selling(url: str, path: Path) -> AsyncGenerator[Process]:
    """A process that hosts the clerk, and is killed at the end."""
    words = ("-m", "tests.storage.turns.selling", url, str(path))
    process = await asyncio.create_subprocess_exec(sys.executable, *words, stdout=PIPE)
    try:
        assert process.stdout is not None
        assert await process.stdout.readline() == b"ready\n"
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


@pytest.mark.extended
async def test_another_process_continues_after_a_kill(server: NatsServer, tmp_path: Path) -> None:
    done = tmp_path / "done"
    async with Node(server.url, name="buyer") as buyer:
        async with (
            selling(server.url, done) as process,
            buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer,
        ):
            got = [(await anext(answer)).text for _ in range(4)]
            process.kill()  # while it is being paid
            await process.wait()
        async with selling(server.url, done), buyer.follow(answer.id, Part, after=4) as rest:
            got += [part.text async for part in rest]
    assert got == whole("buyer", "boat")
    assert done.read_text().splitlines() == ["boat: reserve", "boat: pay", "boat: pay", "boat: send"]


@pytest.mark.extended
async def test_a_caller_that_stays_reads_on_after_a_kill(server: NatsServer, tmp_path: Path) -> None:
    done = tmp_path / "done"
    async with (
        Node(server.url, name="buyer") as buyer,
        selling(server.url, done) as process,
        buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer,
    ):
        got = [(await anext(answer)).text for _ in range(4)]
        process.kill()
        async with selling(server.url, done):
            got += [part.text async for part in answer]
    assert got == whole("buyer", "boat")


@pytest.mark.slow
async def test_a_member_of_a_realm_reads_on_after_a_stop(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.start()
    try:
        async with (
            world.enroller(),
            Node(identity=world.identity("one", names=("clerk",)), agents=[Clerk(Books())], drain_s=0.01) as one,
            world.node("buyer", {}, names=()) as buyer,
            buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer,
        ):
            got = [(await anext(answer)).text]
            await one.stop()
            async with world.node("two", {"clerk": Clerk(Books())}, names=("clerk",)):
                got += [part.text async for part in answer]
        assert got == whole("buyer", "boat")
    finally:
        world.stop()


@pytest.mark.slow
async def test_members_of_a_realm_share_turns(tmp_path: Path) -> None:
    world = World(tmp_path)
    world.start()
    try:
        async with (
            world.enroller(),
            world.node("one", {"clerk": Clerk(Books())}, names=("clerk",)),
            world.node("buyer", {}, names=()) as buyer,
        ):
            async with buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer:
                got = [(await anext(answer)).text]
            async with buyer.follow(answer.id, Part, after=1) as rest:
                got += [part.text async for part in rest]
            assert got == whole("buyer", "boat")
            async with buyer.stream(Clerk.sell, Ask(text="car"), to="clerk") as answer:
                await anext(answer)
                await buyer.cancel(answer.id)
                with pytest.raises(HandlerFailed, match="cancelled"):
                    async for _ in answer:
                        pass
    finally:
        world.stop()


@pytest.mark.slow
async def test_a_realm_without_room_for_turns_says_how_to_make_it(tmp_path: Path) -> None:
    world = World(tmp_path, buckets={"checkpoints": ("others.>",)})
    world.start()
    try:
        async with (
            world.enroller(),
            world.node("one", {"clerk": Clerk(Books())}, names=("clerk",)),
            world.node("buyer", {}, names=()) as buyer,
            buyer.stream(Clerk.sell, Ask(text="boat"), to="clerk") as answer,
        ):
            with pytest.raises(Unauthorized, match=r"may not keep turns of the agent 'clerk'\. .* --bucket"):
                await anext(answer)
    finally:
        world.stop()

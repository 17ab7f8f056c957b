"""``agentbus call`` as one of a realm, where the answer comes in parts."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Refused, rpc
from harness.realm_servers import World
from tests.cli.commands import agentbus, end, line, running

pytestmark = pytest.mark.slow

TYPES = ("--import", "google.protobuf.wrappers_pb2")
ASK = (*TYPES, "speller", "google.protobuf.StringValue")


class Speller(Agent):
    """Says letter by letter, and stops for ever at a blank."""

    def __init__(self) -> None:
        self.ended = asyncio.Event()

    @rpc(StringValue, StringValue)
    async def spell(self, word: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        try:
            for letter in word.value:
                if letter == "?":
                    raise Refused("no such letter")
                if letter == " ":
                    await asyncio.Event().wait()
                yield StringValue(value=letter)
        finally:
            self.ended.set()


@pytest.fixture
def desk(world: World, tmp_path: Path) -> str:
    """An operator's identity."""
    world.credentials("desk", "operator", ()).save(tmp_path / "desk.id")
    return str(tmp_path / "desk.id")


@pytest.mark.parametrize(
    ("word", "status", "told"),
    [
        ('"ab"', 0, ""),
        ('"ab?"', 1, "error: Refused: no such letter\n"),
        (
            '"ab c"',
            1,
            "error: DeadlineExceeded: the answer has not ended, and nothing more came for 1 s. "
            "The request may have taken effect, so check before you repeat it with a longer --timeout\n",
        ),
    ],
    ids=["whole", "an error halfway", "no end"],
)
async def test_the_parts_of_a_signed_answer_are_printed(
    world: World, desk: str, word: str, status: int, told: str
) -> None:
    async with world.node("hall", {"speller": Speller()}):
        ended = await agentbus("call", "--identity", desk, *ASK, word, "--timeout", "1" if " " in word else "60")
    assert (ended.status, ended.out, ended.err) == (status, '"a"\n"b"\n', told)


async def test_ctrl_c_ends_the_work_at_once(world: World, desk: str) -> None:
    speller = Speller()
    async with world.node("hall", {"speller": speller}):
        async with running("call", "--identity", desk, *ASK, '"a b"', "--timeout", "60") as process:
            assert await line(process.stdout) == '"a"\n'
            ended = await end(process, signal.SIGINT)
        assert (ended.status, ended.out, ended.err) == (130, "", "")
        async with asyncio.timeout(60):
            await speller.ended.wait()

"""Kills the process of a durable turn, and checks that the turn completes and that nothing is paid for twice.

The turn uses two tools and a shared model that another node hosts. The model server runs in this process and records
each request.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from agentbus import Node
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_writer import key_of
from agentbus.conversations import Ask, Part
from agentbus.conversations.models._scripted_server import ScriptedServer

from .._harness.broker import nats_server
from .._harness.processes import Child, child

TOOLS = ("find", "pay")
WORDS = 20
WORD_S = 0.02
"""Seconds before each word of the model."""
DEADLINE_S = 900.0


@dataclass(slots=True)
class Questions:
    """The requests that the model received during one turn.

    Attributes:
        asked: The number of tool results in each request.
        seen_s: The time at which each number of tool results first arrived.
        reached: For each number, an event that is set when that many requests have arrived.
    """

    asked: list[int] = field(default_factory=list[int])
    seen_s: dict[int, float] = field(default_factory=dict[int, float])
    reached: dict[int, asyncio.Event] = field(default_factory=lambda: defaultdict(asyncio.Event))


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """A turn whose process was killed.

    Attributes:
        whole: Whether the turn completed with its whole answer.
        before_end: Whether the process was killed before the turn completed.
        asked: The number of requests to the model server. It should be 3.
        repeated: The number of tools that were called again after the model had received their result. It should be 0.
        cut_off: The number of tools that were called again because the process died during the call, or before the
            result was stored.
        unstored: The number of tools in `cut_off` that had finished their work.
    """

    whole: bool
    before_end: bool
    asked: int
    repeated: int
    cut_off: int
    unstored: int

    @property
    def right(self) -> bool:
        """Whether the turn completed and no finished step was paid for twice."""
        return self.whole and self.asked == len(TOOLS) + 1 and not self.repeated


class Ground:
    """A broker, a model server, a process that hosts the model, and a process that resumes turns. See `ground`.

    Args:
        url: The broker's address.
        log: The file to which the tools write.
        client: The node that sends the requests.
    """

    def __init__(self, url: str, log: Path, client: Node) -> None:
        self.url = url
        self.log = log
        self._client = client
        self._one_turn = asyncio.Lock()
        self._one_heir = asyncio.Lock()
        self._questions: dict[str, Questions] = defaultdict(Questions)
        self.heir: Child | None = None

    async def script(self, messages: list[dict[str, Any]], tools: object) -> AsyncIterator[object]:
        """Act as the model. Call both tools in order, and then return a text that is unique to this request."""
        turn = next(str(each["content"]) for each in messages if each["role"] == "user")
        results = sum(each["role"] == "tool" for each in messages)
        questions = self._questions[turn]
        questions.asked.append(results)
        questions.seen_s.setdefault(results, time.monotonic())
        questions.reached[len(questions.asked)].set()
        if results < len(TOOLS):
            yield {"name": TOOLS[results], "arguments": json.dumps({"order": turn})}
        else:
            yield _words(turn, len(questions.asked))

    async def undisturbed_s(self, turn: str) -> float:
        """Return the seconds that a turn takes if no process is killed."""
        await self._inherit(turn)
        begun = time.monotonic()
        async with self._client.stream(Ask(text=turn, session=turn), Part, to=turn) as answer:
            assert await _text(answer) == _words(turn, len(TOOLS) + 1)
        return time.monotonic() - begun

    async def killed(self, turn: str, *, after_s: float = 0.0, question: int = 0) -> Outcome:
        """Kill a turn's process `after_s` seconds into the turn, or when the model gets request number `question`."""
        options = {"url": self.url, "log": str(self.log), "names": [turn]}
        async with child("bench._sides.conversing:clerks", options, deadline_s=DEADLINE_S) as process:
            await process.expect("ready")
            ask = Ask(text=turn, session=turn)
            # One turn at a time, as others would slow it down.
            async with self._one_turn, self._client.stream(ask, Part, to=turn) as answer:
                reading = asyncio.create_task(_text(answer))
                if question:
                    await self._questions[turn].reached[question].wait()
                else:
                    await self._begun(turn, answer.id)
                    await asyncio.wait({reading}, timeout=after_s)
                await process.kill()
                before_end = not reading.done()
                reading.cancel()
                await asyncio.wait({reading})
        await self._inherit(turn)
        async with self._client.follow(answer.id, Part) as rest:
            said = await _text(rest)
        asked = self._questions[turn]
        repeated, cut_off, unstored = _again(self.log.read_text().splitlines(), turn, asked.seen_s)
        whole = said == _words(turn, len(asked.asked))
        return Outcome(
            whole=whole,
            before_end=before_end,
            asked=len(asked.asked),
            repeated=repeated,
            cut_off=cut_off,
            unstored=unstored,
        )

    async def _begun(self, agent: str, turn: str) -> None:
        bucket = await self._client.bus.shared(JournalStore).bucket()
        while not await bucket.keys(f"{key_of(agent, turn)}.1"):  # noqa: ASYNC110 - other processes decide
            await asyncio.sleep(0.001)

    async def _inherit(self, turn: str) -> None:
        assert self.heir is not None
        async with self._one_heir:
            self.heir.tell(name=turn)
            await self.heir.expect("ready")


def _words(turn: str, question: int) -> str:
    return " ".join(f"{turn}.{question}.{number}" for number in range(WORDS))


async def _text(parts: AsyncIterator[Part]) -> str:
    return "".join([part.text async for part in parts])


def _again(lines: Sequence[str], turn: str, seen_s: dict[int, float]) -> tuple[int, int, int]:
    """Count the repeated calls of a turn's tools.

    Returns the repeats after the model had received the result, the repeats before that, and how many of the latter
    followed a call that had finished its work.
    """
    repeated = cut_off = unstored = 0
    for number, name in enumerate(TOOLS, 1):
        begun, done = (
            [float(line.split()[0]) for line in lines if line.split()[1:] == [what, name, turn]]
            for what in ("begun", "done")
        )
        late = sum(at_s > seen_s.get(number, at_s) for at_s in begun[1:])
        repeated += late
        cut_off += len(begun) - 1 - late
        unstored += len(done) - 1 - late
    return repeated, cut_off, unstored


@asynccontextmanager
async def ground() -> AsyncGenerator[Ground]:
    """Start the servers and processes that are needed to kill and resume turns."""
    async with nats_server() as url, Node(url, name="client") as client:
        with TemporaryDirectory(prefix="bench-tools-") as folder:
            made = Ground(url, Path(folder, "tools"), client)
            options: dict[str, Any] = {"url": url, "log": str(made.log), "names": []}
            async with (
                ScriptedServer(made.script, pause_s=WORD_S, strict=True) as server,
                child(
                    "bench._sides.conversing:host", {"url": url, "server": server.url}, deadline_s=DEADLINE_S
                ) as host,
                child("bench._sides.conversing:clerks", options, deadline_s=DEADLINE_S) as heir,
            ):
                await host.expect("ready")
                await heir.expect("ready")
                made.heir = heir
                yield made
                heir.tell(name="")
                host.tell()
                for each in (heir, host):
                    await each.expect("done")

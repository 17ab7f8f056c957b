"""Recorded answers: what is in the file, and what a replay makes of it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from agentbus.conversations._chat_types import AnswerPiece, Call, Said, ToolDefinition, Usage
from agentbus.conversations.models import Model
from agentbus.errors import AnswerBroken, ConfigurationError, NotRecorded
from agentbus.testing._simulation import Simulation

from .asking import HELLO, KEY, LOOKUP, answer, served


async def slow(messages: list[Any], tools: list[Any]) -> AsyncIterator[object]:
    await asyncio.sleep(2.5)
    yield f"{len(messages)} messages"
    await asyncio.sleep(0.5)
    yield {"name": "lookup", "arguments": {"query": "tea"}}
    yield Usage(3, 4)


SLOW = ["2 messages", Call("call_0", "lookup", '{"query": "tea"}'), Usage(3, 4)]


def timed(model: Model, seed: int = 0) -> list[tuple[float, AnswerPiece]]:
    """The answer in a simulation, each piece with its virtual time."""

    async def scenario(sim: Simulation) -> list[tuple[float, AnswerPiece]]:
        return [(sim.now(), piece) async for piece in model.open().chat(HELLO, [LOOKUP])]

    return Simulation(seed).run(scenario)


def test_replay_answers_in_virtual_time_as_recorded(tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    first = timed(Model(slow, record=file))
    assert first == list(zip((2.5, 3.0, 3.0), SLOW, strict=True))
    assert timed(Model(replay=file)) == timed(Model("slow", replay=file), seed=7) == first


async def test_replay_needs_no_server_and_the_file_has_no_key(tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    said = (
        *HELLO,
        Said("assistant", "", (Call("a", "env", "{}"),)),
        Said("tool", f"OPENAI_API_KEY={KEY}", call_id="a"),
    )
    async with served(lambda messages, tools: f"{len(messages)}: {KEY}", record=file) as (_, model):
        first = await answer(model)
        await answer(model, said)
    assert KEY not in file.read_text()
    assert [str(piece).replace(KEY, "***") for piece in first] == [
        str(piece) for piece in await answer(Model("any", replay=file).open())
    ]


async def test_replay_gives_repeated_answers_in_order(tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    count = iter("abc")
    model = Model(lambda messages, tools: next(count), record=file).open()
    assert [await answer(model) for _ in "ab"] == [["a"], ["b"]]
    for _ in range(2):  # each node begins anew
        replay = Model(replay=file).open()
        assert [await answer(replay) for _ in "abb"] == [["a"], ["b"], ["b"]]


async def test_replay_ignores_the_descriptions_of_tools_only_in_older_recordings(tmp_path: Path) -> None:
    def pay(description: str, **arguments: object) -> list[ToolDefinition]:
        return [ToolDefinition("pay", description, {"type": "object", "properties": arguments})]

    async def replayed(offers: list[ToolDefinition]) -> list[AnswerPiece]:
        return [piece async for piece in Model(replay=file).open().chat(HELLO, offers)]

    file = tmp_path / "said.jsonl"
    before = pay("Pays.\n\n:param cents: how much", cents={"type": "integer"})
    today = pay("Pays.", cents={"type": "integer", "description": "how much", "maximum": 100})
    assert [piece async for piece in Model(lambda *_: "paid", record=file).open().chat(HELLO, before)] == ["paid"]
    with pytest.raises(NotRecorded, match="description"):
        await replayed(today)

    line = json.loads(file.read_text())
    del line["format"]
    file.write_text(json.dumps(line))
    assert await replayed(today) == ["paid"]
    with pytest.raises(NotRecorded):
        await replayed(pay("Pays.", euros={"type": "integer"}))


async def test_replay_fails_as_the_model_did(tmp_path: Path) -> None:
    async def failing(messages: list[Any], tools: list[Any]) -> AsyncIterator[str]:
        yield "Half"
        raise AnswerBroken("it broke off")

    file = tmp_path / "said.jsonl"
    for declared in (Model(failing, record=file), Model(replay=file)):
        async with aclosing(declared.open().chat(HELLO, ())) as pieces:
            assert await anext(pieces) == "Half"
            with pytest.raises(AnswerBroken, match="it broke off"):
                await anext(pieces)


async def test_replay_ends_where_the_reader_had_left(tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    async with aclosing(Model(lambda messages, tools: ["a", "b"], record=file).open().chat(HELLO, ())) as pieces:
        assert await anext(pieces) == "a"
    (first, _), (pause_s, last) = json.loads(file.read_text())["answer"]
    assert first < 1 <= pause_s
    assert last == {"error": ["AnswerBroken", "the reader left here when this was recorded"]}


@pytest.mark.parametrize(
    ("said", "told"),
    [
        ((HELLO[0], Said("user", "Hullo")), r"messages\[1\]\.content: recorded 'Hello', asked 'Hullo'"),
        ((*HELLO, HELLO[1]), r"messages\[2\]\.role: recorded None, asked 'user'"),
        ((HELLO[0],), r"messages\[1\]\.role: recorded 'user', asked None"),
    ],
)
async def test_replay_shows_the_first_difference(said: tuple[Said, ...], told: str, tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    recorded = Model(lambda messages, tools: "Well", record=file).open()
    await answer(recorded)
    await answer(recorded, [Said("user", "Something else")])
    with pytest.raises(NotRecorded, match=told):
        await answer(Model(replay=file).open(), said)


@pytest.mark.parametrize(
    "saved",
    [
        lambda data: b"\xef\xbb\xbf" + data,
        lambda data: data.replace(b"\n", b"\r\n") + b"\r\n",
        lambda data: data.rstrip(),
        lambda data: json.dumps(json.loads(data), ensure_ascii=False).encode(),
    ],
    ids=["bom", "crlf", "no-last-line-end", "by-hand"],
)
async def test_replay_reads_files_as_people_save_them(saved: Any, tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    await answer(Model(lambda messages, tools: "Grüße\u2028", record=file).open())
    file.write_bytes(saved(file.read_bytes()))
    assert await answer(Model(replay=file).open()) == ["Grüße\u2028"]


@pytest.mark.parametrize(
    ("content", "told"),
    [
        (b'{"messages": []}\n', "line 1 is not a recorded answer: KeyError"),
        (b"\nhello\n", "line 2 is not a recorded answer"),
        (b"[]\n", "line 1"),
        (b"\xff\xfeh\x00", "Save it as UTF-8"),
        (None, "No such file"),
    ],
)
def test_replay_names_what_is_wrong_with_a_file(content: bytes | None, told: str, tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(ConfigurationError, match=told):
        Model(replay=file).open()


async def test_replay_of_an_empty_file_says_so(tmp_path: Path) -> None:
    file = tmp_path / "said.jsonl"
    file.touch()
    with pytest.raises(NotRecorded, match="it is empty"):
        await answer(Model(replay=file).open())


def test_record_is_refused_before_anything_is_asked(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="No such file or directory"):
        Model(lambda messages, tools: "", record=tmp_path / "none" / "said.jsonl").open()

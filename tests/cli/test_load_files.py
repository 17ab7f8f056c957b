"""The data file of ``agentbus load`` is read as it is needed."""

from __future__ import annotations

import json
import tracemalloc
from random import Random

import pytest

from agentbus import Node
from agentbus.cli._error_output import UsageError
from agentbus.cli.commands._load import _message_file, _message_templates
from agentbus.cli.commands._load._message_templates import MessageTemplates, read_texts
from tests.bidding.cabs import Sleeper
from tests.cli.commands import agentbus

FORMATS = {
    "lines": lambda texts: "\r\n\n".join(texts).encode(),
    "byte order mark": lambda texts: "\n".join(texts).encode("utf-8-sig"),
    "cells": lambda texts: "\n".join('"' + text.replace('"', '""') + '"' for text in texts).encode("utf-8-sig"),
    "array on one line": lambda texts: f"[{','.join(texts)}]".encode(),
    "array": lambda texts: (" [\n" + " ,\n".join(texts) + "\n]\n").encode(),
}


@pytest.fixture
def templates(tmp_path, monkeypatch):
    monkeypatch.setattr(_message_file, "CHUNK", 61)
    monkeypatch.setattr(_message_file, "IN_MEMORY_BYTES", 1000)
    monkeypatch.setattr(_message_templates, "PRELOADED", 3)

    def read(content):
        (tmp_path / "data").write_bytes(content)
        return MessageTemplates(read_texts(None, str(tmp_path / "data")), json.loads, lambda error: None)

    return read


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize("count", [1, 3, 4, 60])
def test_messages_rotate_in_order_wherever_the_chunks_end(templates, form, count):
    rng = Random(count)
    notes = ["".join(rng.choices('a"\\],\n\u2028é😀', k=rng.randrange(700))) for _ in range(count)]
    texts = ['{"n": {{ number }}, "note": ' + json.dumps(note, ensure_ascii=rng.random() < 0.5) + "}" for note in notes]
    messages = templates(FORMATS[form](texts))
    for number in (*range(count // 2), *range(3 * count)):  # A search starts each of its tests at 0.
        assert messages(number) == {"n": number, "note": notes[number % count]}


@pytest.mark.parametrize(("content", "second"), [(b"[1]\n[2]", [2]), (b'{\n"n": {{number}}\n}\n', {"n": 1})])
def test_lines_may_be_arrays_and_a_single_message_may_span_lines(templates, content, second):
    assert templates(content)(1) == second


@pytest.mark.parametrize("end", ["", "1", "]", "1 2]", "1] 2", '{"a" 1}]', '"open'])
def test_an_error_late_in_an_array_names_its_line(templates, end):
    messages = templates(("[" + "{},\n" * 200 + end).encode())
    with pytest.raises(UsageError, match="line 201: not JSON"):
        messages(205)


@pytest.mark.parametrize("form", FORMATS)
def test_a_file_is_never_in_memory_as_a_whole(templates, form):
    content = FORMATS[form]([json.dumps({"note": "x" * 20_000})] * 600)
    tracemalloc.start()
    try:
        assert len(templates(content)(599)["note"]) == 20_000
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 8 << 20 < len(content)


@pytest.mark.slow
async def test_an_invalid_message_late_in_a_file_ends_the_test_with_its_line(server, realm, tmp_path):
    (tmp_path / "data").write_text("{" + " " * _message_templates.PRELOADED_CHARACTERS + '}\n{}\n{"wrong": 1}')
    words = ("sleeper", "Ride", "--data", str(tmp_path / "data"), "--duration", "1h", "--json")
    async with Node(server.url, realm=realm, agents=[Sleeper(0)]):
        ended = await agentbus("load", "--url", server.url, "--realm", realm, *words)
    assert (ended.status, ended.objects[0]["interrupted"]) == (2, True)
    assert "line 3: not of type cabs.Ride" in ended.err

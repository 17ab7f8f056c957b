"""Pieces of calls, as different servers number them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest
from openai.types.chat import ChatCompletionChunk

from agentbus.conversations._chat_types import AnswerPiece, Call, Usage
from agentbus.conversations.models._stream_assembly import AnswerAssembler
from agentbus.errors import AnswerBroken, AnswerCutOff, ModelFailed


def piece(index: int | None, call: str | None, name: str | None, arguments: str | None) -> dict[str, Any]:
    return {"index": index, "id": call, "function": {"name": name, "arguments": arguments}}


def assembled(*deltas: object, **more: object) -> list[AnswerPiece]:
    """What a stream of these pieces is put together to."""
    assembly = AnswerAssembler()
    for delta in deltas:
        assembly.take(ChatCompletionChunk.model_construct(choices=[{"delta": delta}]))
    assembly.take(ChatCompletionChunk.model_construct(choices=[{"delta": {}, "finish_reason": "stop"}], **more))
    return list(assembly.end())


TWO = [Call("a", "f", '{"x": 1}'), Call("b", "g", "{}")]


@pytest.mark.parametrize(
    "pieces",
    [
        [piece(0, "a", "f", ""), piece(0, None, None, '{"x"'), piece(0, None, None, ": 1}"), piece(1, "b", "g", "{}")],
        [piece(0, "a", "f", ""), piece(1, "b", "g", None), piece(0, None, None, '{"x": 1}')],
        [piece(0, "a", "f", '{"x": 1}'), piece(0, "b", "g", "{}")],
        [piece(None, "a", "f", '{"x"'), piece(None, None, None, ": 1}"), piece(None, "b", "g", "{}")],
        [piece(0, "a", "f", '{"x"'), piece(0, "a", "f", ": 1}"), piece(1, "b", "g", "")],
    ],
    ids=["openai", "in-turns", "one-index", "no-index", "repeated"],
)
def test_assembly_puts_calls_together(pieces: Sequence[object]) -> None:
    assert assembled({"tool_calls": pieces}) == TWO
    assert assembled(*({"tool_calls": [one]} for one in pieces)) == TWO


def test_assembly_makes_up_ids_that_are_missing() -> None:
    assert assembled({"tool_calls": [piece(0, None, "f", ""), piece(1, None, "g", "")]}) == [
        Call("call_0", "f", "{}"),
        Call("call_1", "g", "{}"),
    ]


def test_assembly_takes_the_last_usage() -> None:
    usage = {"prompt_tokens": 5, "completion_tokens": 2}
    assert assembled({"content": "Hi"}, usage=usage) == [Usage(5, 2)]


@pytest.mark.parametrize("delta", [{"content": 5}, {"content": ["Hi"]}, "Hi", {"tool_calls": ["f"]}])
def test_assembly_reports_what_is_in_no_known_form(delta: object) -> None:
    with pytest.raises(AnswerBroken, match="invalid chat completion chunk"):
        assembled(delta)


def test_assembly_joins_an_emoji_that_was_cut_in_two() -> None:
    assembly = AnswerAssembler()
    texts = ["Hi \ud83d", "\ude00!", " gr\u00fc\u00df", "\ude00"]
    chunks = [ChatCompletionChunk.model_construct(choices=[{"delta": {"content": text}}]) for text in texts]
    assert [assembly.take(chunk) for chunk in chunks] == ["Hi ", "\U0001f600!", " gr\u00fc\u00df", "\ufffd"]


@pytest.mark.parametrize("index", [None, 0])
def test_assembly_separates_whole_calls_without_ids(index: int | None) -> None:
    pieces = [piece(index, None, "f", '{"x": 1}'), piece(index, None, "f", {"x": 2}), piece(index, None, "g", None)]
    calls = assembled({"tool_calls": pieces})
    assert calls == [Call("call_0", "f", '{"x": 1}'), Call("call_1", "f", '{"x": 2}'), Call("call_2", "g", "{}")]


def test_assembly_takes_a_call_in_the_older_form() -> None:
    deltas = [{"function_call": {"name": "f", "arguments": '{"x"'}}, {"function_call": {"arguments": ": 1}"}}]
    assert assembled(*deltas) == [Call("call_0", "f", '{"x": 1}')]


def ended(finish: str) -> list[AnswerPiece]:
    assembly = AnswerAssembler()
    assembly.take(ChatCompletionChunk.model_construct(choices=[{"delta": {}, "finish_reason": finish}]))
    return list(assembly.end())


@pytest.mark.parametrize(
    "finish", ["STOP", "tool_calls", "function_call", "eos", "Eos_Token", "end_turn", "stop_sequence", "tool_use"]
)
def test_assembly_accepts_the_finish_reasons_of_complete_answers(finish: str) -> None:
    assert ended(finish) == []


@pytest.mark.parametrize("finish", ["abort", "error", "insufficient_system_resource", "MAX_TOKENS", "SAFETY"])
def test_assembly_reports_all_other_finish_reasons(finish: str) -> None:
    with pytest.raises(ModelFailed):
        ended(finish)


def test_assembly_cuts_off_endless_reasoning() -> None:
    with pytest.raises(AnswerCutOff, match="within 4 MiB"):
        assembled(*[{"reasoning_content": "x" * 100_000}] * 50)

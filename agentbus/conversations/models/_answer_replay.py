"""Answers from a file that `_answer_recording` has written, without a server or a key.

The pieces arrive with their recorded timing, which is virtual time in a simulation. A question that was recorded
several times gets its answers in order, and then the last answer repeatedly.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

from ... import errors
from ..._support._validation import shown
from ...errors import ConfigurationError, ModelFailed, NotRecorded
from .._chat_types import DEFAULTS, AnswerPiece, AnswerProgress, Call, Extra, Options, Said, ToolDefinition, Usage
from .._history_repair import repaired
from ._answer_recording import question_of
from ._openai_chat_format import Form, call_of, messages_of

type Answer = list[tuple[float, AnswerPiece | ModelFailed]]
"""The pieces of an answer, each with the pause before it in seconds."""


@dataclass(slots=True)
class _RecordedQuestion:
    """A question with its recorded answers. `given` counts the answers replayed so far."""

    question: Form
    answers: list[Answer]
    given: int = 0

    def next(self) -> Answer:
        answer = self.answers[min(self.given, len(self.answers) - 1)]
        self.given += 1
        return answer


class Replay:
    """A model backend that replays recorded answers.

    Args:
        name: Only the answers of this model are used. An empty name selects the answers of all models.
        path: The recording. A BOM, CRLF line ends and empty lines are accepted.

    Raises:
        ConfigurationError: The file cannot be read, or a line is not a recorded answer.
    """

    def __init__(self, name: str, path: str | Path) -> None:
        self._name = name
        self._path = str(path)
        self._recorded: dict[str, _RecordedQuestion] = {}
        older: set[str] = set()
        for question, answer, has_format in _load(self._path):
            if not name:
                question["model"] = ""
            self._recorded.setdefault(key := _key(question), _RecordedQuestion(question, [])).answers.append(answer)
            older.update(() if has_format else (key,))
        self._repaired: dict[str, _RecordedQuestion] = {}
        self._by_signatures: dict[str, _RecordedQuestion] = {}
        for key, recorded in self._recorded.items():
            with suppress(KeyError, TypeError, AttributeError, ConfigurationError):  # such messages need no other form
                valid = {**recorded.question, "messages": self._repair(recorded.question)}
                self._repaired.setdefault(_key(valid), recorded)
                if key in older:
                    self._by_signatures.setdefault(_signatures_key(valid), recorded)

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], _: int = 0, options: Options = DEFAULTS
    ) -> AsyncGenerator[AnswerPiece]:
        """The recorded answer. Raises the error with which it ended, or `NotRecorded`."""
        question = question_of(self._name, messages, offers, options)
        key = _key(question)
        recorded = (
            self._recorded.get(key) or self._repaired.get(key) or self._by_signatures.get(_signatures_key(question))
        )
        if recorded is None:
            raise NotRecorded(f"{self._path} has no answer to this question{self._nearest(question)}")
        for pause_s, piece in recorded.next():
            await asyncio.sleep(pause_s)
            if isinstance(piece, ModelFailed):
                raise type(piece)(*piece.args)
            yield piece

    def _repair(self, question: Form) -> list[Form]:
        """The form in which a turn asks a recorded question whose history a strict server would refuse.

        Recordings of agentbus 0.1 have such histories. They contain each question whose answer failed, without that
        answer. A turn leaves such a question out, or follows it with the part of the answer that arrived.
        """
        messages: list[Form] = question["messages"]
        history: list[Said] = []
        for number, message in enumerate(messages, 1):
            calls = tuple(call_of(call, 0) for call in message.get("tool_calls", ()))
            history.append(Said(message["role"], message["content"] or "", calls, message.get("tool_call_id", "")))
            if number == len(messages) or messages[number]["role"] != "user" or message["role"] == "assistant":
                continue
            failed = self._recorded.get(_key({**question, "messages": messages[:number]}))
            if failed is None:
                continue
            if text := "".join(piece for _, piece in failed.answers[-1] if isinstance(piece, str)):
                history.append(Said("assistant", text))
            elif message["role"] == "user":
                history.pop()
        return messages_of(repaired(history))

    def _nearest(self, question: Form) -> str:
        key = _key(question)
        nearest = max(self._recorded, key=lambda other: _alike(key, other), default=None)
        if nearest is None:
            return ": it is empty"
        return f". The most similar one differs in {difference(self._recorded[nearest].question, question)}"


def difference(recorded: Form, asked: Form) -> str:
    """The first difference of two questions: its place, and both values."""
    old, new = dict(_leaves(recorded)), dict(_leaves(asked))
    where = next((place for place in (*old, *new) if old.get(place) != new.get(place)), "nothing")
    before, now = old.get(where), new.get(where)
    begin = 0
    if isinstance(before, str) and isinstance(now, str):
        begin = max(0, _alike(before, now) - 20)
        before, now = before[begin:], now[begin:]
    place = f"{where}, from character {begin}" if begin else where
    return f"{place}: recorded {shown(before)}, asked {shown(now)}"


def _leaves(value: object, where: str = "") -> Iterator[tuple[str, object]]:
    """Yield all strings and numbers in a question with their paths, such as ``messages[0].content``."""
    if isinstance(value, dict):
        for name, inner in cast("Form", value).items():
            yield from _leaves(inner, f"{where}.{name}" if where else name)
    elif isinstance(value, list):
        for index, inner in enumerate(cast("list[object]", value)):
            yield from _leaves(inner, f"{where}[{index}]")
    else:
        yield where, value


def _alike(one: str, other: str) -> int:
    """Return the length of the common prefix."""
    pairs = enumerate(zip(one, other, strict=False))
    return next((index for index, (a, b) in pairs if a != b), min(len(one), len(other)))


def _key(question: Form) -> str:
    return json.dumps(question, sort_keys=True)


def _signatures_key(question: Form) -> str:
    """A key that has only the names of the tools and of their arguments, but not their descriptions and limits."""
    functions = [tool["function"] for tool in question["tools"]]
    signatures = [(each["name"], sorted(each["parameters"].get("properties", ()))) for each in functions]
    return _key({**question, "tools": signatures})


def _load(path: str) -> list[tuple[Form, Answer, bool]]:
    """Each line's question and answer, and whether the line states its format."""
    try:
        text = Path(path).read_text(encoding="utf-8-sig")
    except OSError as error:
        raise ConfigurationError(f"replay={path!r}: {error.strerror}") from error
    except UnicodeDecodeError:
        raise ConfigurationError(f"replay={path!r} is not in UTF-8. Save it as UTF-8") from None
    found: list[tuple[Form, Answer, bool]] = []
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip():
            continue
        try:
            entry = json.loads(line)
            question = {name: entry[name] for name in ("messages", "model", "tools")}
            question |= {"settings": entry["settings"]} if "settings" in entry else {}
            answer: Answer = [(float(pause_s), _piece(piece)) for pause_s, piece in entry["answer"]]
            found.append((question, answer, "format" in entry))
        except (ValueError, TypeError, KeyError) as error:
            reason = f"{type(error).__name__}: {error}"
            raise ConfigurationError(f"{path}, line {number} is not a recorded answer: {reason}") from None
    return found


def _piece(written: Any) -> AnswerPiece | ModelFailed:
    if isinstance(written, str):
        return written
    (what, values), *_ = cast("Mapping[str, Any]", written).items()
    if what == "error":
        kind: object = getattr(errors, values[0], None)
        if isinstance(kind, type) and issubclass(kind, ModelFailed):
            return kind(values[1])
        return ModelFailed(": ".join(values))
    if what == "usage":
        return Usage(*values, *written.get("usage_of_cache", ()))
    return {"call": Call, "extra": Extra, "progress": AnswerProgress}[what](*values)

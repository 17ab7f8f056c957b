"""Records a model's questions and answers in a file, which `_answer_replay` reads.

Each answer is one line of JSON::

    {"messages": [...], "model": "gpt-x", "tools": [...], "answer": [[0.31, "Hel"], [0.02, "lo"]], "format": 2}

``messages`` and ``tools`` are in OpenAI's format. Each piece of the answer is stored with the seconds since the
previous piece. A piece is a string, ``{"call": [id, name, arguments]}``, ``{"usage": [asked, answered]}``, ``{"extra":
[json]}``, ``{"progress": [bytes]}``, or ``{"error": [type, text]}`` if the answer failed. A question with settings also
has ``"settings"``. An image is written as its SHA-256. The API key is never written, even if a tool result contains it.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

from ...errors import AnswerBroken, ConfigurationError, ModelFailed
from .._chat_types import DEFAULTS, AnswerPiece, AnswerProgress, Call, Extra, Options, Said, ToolDefinition, Usage
from ._openai_chat_format import Form, messages_of, tools_of

type Answering = Callable[[Sequence[Said], Sequence[ToolDefinition], int, Options], AsyncGenerator[AnswerPiece]]
"""The `chat` method of a backend. The integer is the maximum tokens of the answer, or 0 for the model's own limit."""

FORMAT = 2
"""Lines without a format were written by agentbus 0.1, which described the same tools differently."""
SHORTEST_KEY = 12
"""Shorter keys are not treated as secrets, because local servers accept any word as a key."""
LEAVING_S = 1.0
"""If the reader stopped early during recording, the replay gives it this many extra seconds to stop."""


class AnswerRecorder:
    """Passes on the answers of another backend, and appends them to a file. Several recorders may share a file.

    Args:
        answering: The other backend.
        name: The model name to record.
        path: The file to append to.
        key: The API key, which is masked in the file.

    Raises:
        ConfigurationError: The file cannot be written.
    """

    def __init__(self, answering: Answering, name: str, path: str | Path, key: str = "") -> None:
        self._answering = answering
        self._name = name
        self._path = Path(path).absolute()
        self._key = json.dumps(key)[1:-1] if len(key) >= SHORTEST_KEY else ""
        self._write("")

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0, options: Options = DEFAULTS
    ) -> AsyncGenerator[AnswerPiece]:
        """Stream the answer, and record it when it ends or the reader stops."""
        now = asyncio.get_running_loop().time
        before = now()
        answer: list[tuple[float, object]] = []

        def note(piece: object, more_s: float = 0.0) -> None:
            nonlocal before
            at = now()
            answer.append((round(at - before + more_s, 6), piece))
            before = at

        question = question_of(self._name, messages, offers, options)
        try:
            async with aclosing(self._answering(messages, offers, longest, options)) as pieces:
                async for piece in pieces:
                    if piece != AnswerProgress(0):
                        note(_written(piece))
                    yield piece
        except ModelFailed as error:
            note({"error": [type(error).__name__, str(error)]})
            self._write(json.dumps({**question, "answer": answer, "format": FORMAT}) + "\n")
            raise
        except GeneratorExit, asyncio.CancelledError:
            note({"error": [AnswerBroken.__name__, "the reader left here when this was recorded"]}, LEAVING_S)
            self._write(json.dumps({**question, "answer": answer, "format": FORMAT}) + "\n")
            raise
        self._write(json.dumps({**question, "answer": answer, "format": FORMAT}) + "\n")

    def _write(self, line: str) -> None:
        if self._key:
            line = line.replace(self._key, "***")
        try:
            with self._path.open("a", encoding="utf-8", newline="\n") as file:
                file.write(line)
        except OSError as error:
            raise ConfigurationError(f"record={str(self._path)!r}: {error.strerror}") from error


def question_of(
    name: str, messages: Sequence[Said], offers: Sequence[ToolDefinition], options: Options = DEFAULTS
) -> Form:
    """Return a question in the form in which it is recorded."""
    question = {"messages": messages_of([_hashed(each) for each in messages]), "model": name, "tools": tools_of(offers)}
    return {**question, "settings": dict(options.settings)} if options.settings else question


def _hashed(message: Said) -> Said:
    return replace(message, images=tuple(replace(image, data=sha256(image.data).digest()) for image in message.images))


def _written(piece: AnswerPiece) -> object:
    if isinstance(piece, Call):
        return {"call": [piece.id, piece.name, piece.arguments]}
    if isinstance(piece, Usage):
        cache = [piece.cached, piece.cache_written]
        return {"usage": [piece.asked, piece.answered]} | ({"usage_of_cache": cache} if any(cache) else {})
    if isinstance(piece, Extra):
        return {"extra": [piece.fields]}
    if isinstance(piece, AnswerProgress):
        return {"progress": [piece.size]}
    return piece

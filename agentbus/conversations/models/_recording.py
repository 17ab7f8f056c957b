"""Writes what a model was asked and answered into a file, for `replaying`.

One line of JSON for each answer::

    {"messages": [...], "model": "gpt-x", "tools": [...], "answer": [[0.31, "Hel"], [0.02, "lo"]], "format": 2}

``messages`` and ``tools`` are in OpenAI's form. Each piece of the answer has the seconds since the one before it. It is
a text, ``{"call": [id, name, arguments]}``, ``{"usage": [asked, answered]}``, ``{"extra": [json]}``,
``{"progress": [bytes]}``, or ``{"error": [type, text]}`` where the answer failed. A question with settings also has
``"settings"``. An image is written as its SHA-256. A key is never written, not even where a tool has found it.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import TypeAlias

from ...errors import AnswerBroken, ConfigurationError, ModelFailed
from .._chat_values import DEFAULTS, Call, Extra, Heard, Offer, Options, Progress, Said, Usage
from ._chat_format import Form, messages_of, tools_of

Answering: TypeAlias = Callable[[Sequence[Said], Sequence[Offer], int, Options], AsyncGenerator[Heard, None]]
"""The method `chat` of a model, with the tokens of the longest answer; 0: the model's own limit."""

FORMAT = 2
"""Lines without a format were written by agentbus 0.1, which described the same tools differently."""
SHORTEST_KEY = 12
"""Characters. Shorter keys are no secrets: servers on one's own machine take any word."""
LEAVING_S = 1.0
"""A reader that left before the end has so much longer to leave when the answer is replayed."""


class Recorder:
    """Answers as another model does, and writes it down. Several may write into one file.

    Args:
        answering: the other model.
        name: the model's, for the file.
        path: answers are added to what the file has.
        key: is kept out of the file.

    Raises:
        ConfigurationError: the file can't be written.
    """

    def __init__(self, answering: Answering, name: str, path: str | Path, key: str = "") -> None:
        self._answering = answering
        self._name = name
        self._path = Path(path).absolute()
        self._key = json.dumps(key)[1:-1] if len(key) >= SHORTEST_KEY else ""
        self._write("")

    async def chat(
        self, said: Sequence[Said], offers: Sequence[Offer], longest: int = 0, options: Options = DEFAULTS
    ) -> AsyncGenerator[Heard, None]:
        """The other model's answer. It is written when it has ended, or its reader has left."""
        now = asyncio.get_running_loop().time
        before = now()
        answer: list[tuple[float, object]] = []

        def note(piece: object, more_s: float = 0.0) -> None:
            nonlocal before
            at = now()
            answer.append((round(at - before + more_s, 6), piece))
            before = at

        question = question_of(self._name, said, offers, options)
        try:
            async with aclosing(self._answering(said, offers, longest, options)) as pieces:
                async for piece in pieces:
                    if piece != Progress(0):
                        note(_written(piece))
                    yield piece
        except ModelFailed as error:
            note({"error": [type(error).__name__, str(error)]})
            self._write(json.dumps({**question, "answer": answer, "format": FORMAT}) + "\n")
            raise
        except (GeneratorExit, asyncio.CancelledError):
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


def question_of(name: str, said: Sequence[Said], offers: Sequence[Offer], options: Options = DEFAULTS) -> Form:
    """What a model is asked, as a file has it."""
    question = {"messages": messages_of([_hashed(each) for each in said]), "model": name, "tools": tools_of(offers)}
    return {**question, "settings": dict(options.settings)} if options.settings else question


def _hashed(said: Said) -> Said:
    return replace(said, images=tuple(replace(image, data=sha256(image.data).digest()) for image in said.images))


def _written(piece: Heard) -> object:
    if isinstance(piece, Call):
        return {"call": [piece.id, piece.name, piece.arguments]}
    if isinstance(piece, Usage):
        return {"usage": [piece.asked, piece.answered]}
    if isinstance(piece, Extra):
        return {"extra": [piece.fields]}
    if isinstance(piece, Progress):
        return {"progress": [piece.size]}
    return piece

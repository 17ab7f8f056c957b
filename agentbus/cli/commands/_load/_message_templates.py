"""Build the messages of a load test from the command line or from a data file.

The first messages of a file are checked and built before the test, so that a mistake is reported at once and sending is
cheap. The rest of a large file is read while the test runs.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from copy import copy
from typing import NamedTuple

from ..._error_output import UsageError
from ._message_file import FORMATS, NUMBER, MessageReader, MessageText

PRELOADED = 100_000
PRELOADED_CHARACTERS = 8 << 20
"""The messages that are built before the test are limited by their number and by their total length."""
_MEANT = re.compile(r"\{\{\s*number\s*(?:[^\w\s{}][^{}]*)?\}\}", re.IGNORECASE)
"""Matches a mistyped placeholder, such as `{{number+1}}` or `{{Number}}`. Other text in braces is sent as it is."""
_BRACES = re.compile(r"\{\{[^{}]*\}\}")


class MessageTexts(NamedTuple):
    """The texts to send in rotation. `rest` is positioned after the `preloaded` texts, unless these are all."""

    preloaded: Sequence[MessageText]
    rest: MessageReader | None = None


def read_texts(text: str | None, file: str | None) -> MessageTexts:
    """Return the texts of the command line or of the data file. Raises `UsageError`."""
    if text is not None and file is not None:
        raise UsageError("the messages are in --data: leave the JSON out")
    if file is None and text != "-":
        return MessageTexts([MessageText("{}" if text is None else text)])
    reader = MessageReader("-" if file is None else file)
    preloaded: list[MessageText] = []
    characters = 0
    for message in reader:
        preloaded.append(message)
        characters += len(message.text)
        if len(preloaded) >= PRELOADED or characters >= PRELOADED_CHARACTERS:
            return MessageTexts(preloaded, reader)
    if not preloaded:
        raise UsageError(f"{reader.name} has no message: {FORMATS}")
    return MessageTexts(preloaded)


def placeholder_warning(texts: Sequence[MessageText]) -> str:
    """Return a warning about text in braces that may be a misspelt placeholder, or an empty string."""
    braces = (_BRACES.findall(NUMBER.sub("", text.text)) for text in texts if "{{" in text.text)
    first, *more = dict.fromkeys(each for found in braces for each in found) or ("",)
    if not first:
        return ""
    others = f" (and {len(more)} more)" if more else ""
    return f"{first}{others} is sent as text. For the message's number, write {{{{number}}}} or {{{{number%100}}}}"


class MessageTemplates[M]:
    """Builds the message for each message number. A preloaded message without a placeholder is built only once.

    Args:
        texts: the texts to send in rotation.
        make: builds a message from JSON text. It may raise `UsageError`.
        on_invalid: called with the error if a message that was not preloaded is invalid.

    Raises:
        UsageError: a line is not a valid message. The error names the line.
    """

    def __init__(self, texts: MessageTexts, make: Callable[[str], M], on_invalid: Callable[[UsageError], None]) -> None:
        self._texts, self._rest = texts
        self._make = make
        self._on_invalid = on_invalid
        self._reader: MessageReader | None = None
        self._count = None if self._rest else len(self._texts)  # None until the end of the file is reached
        self._ready: list[M | None] = []
        for number, text in enumerate(self._texts):
            message = self._made(text, number)
            self._ready.append(None if text.numbered else message)

    def __call__(self, number: int) -> M:
        place = number % self._count if self._count else number
        if place < len(self._ready):
            ready = self._ready[place]
            return self._make(self._texts[place].of(number)) if ready is None else ready
        try:
            text = self._read(place)
            return self(number) if text is None else self._made(text, number)
        except UsageError as error:
            self._on_invalid(error)
            raise

    def _read(self, place: int) -> MessageText | None:
        """Return a text that was not preloaded. If the file ends before it, record the file's length instead."""
        assert self._rest is not None
        if self._reader is None or self._reader.count > place:  # Another rotation or another test has started.
            self._reader = copy(self._rest)
        for text in self._reader:
            if self._reader.count > place:
                return text
        self._count = self._reader.count
        return None

    def _made(self, text: MessageText, number: int) -> M:
        written, where = text.of(number), f"{text.where}: " if text.where else ""
        if wrong := _MEANT.search(written):
            raise UsageError(
                f"{where}{wrong[0]} is not a valid placeholder. Write {{{{number}}}} or {{{{number%100}}}}"
            )
        if text.where:
            try:
                json.loads(written)
            except (ValueError, RecursionError) as error:
                raise UsageError(f"{where}not JSON: {error}: {FORMATS}") from None
        try:
            return self._make(written)
        except UsageError as error:
            hint = ": the message's number is written {{number}}" if "{{" in written else ""
            raise UsageError(f"{where}{error}{hint}") from None

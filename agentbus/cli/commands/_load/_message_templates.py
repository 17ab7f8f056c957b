"""Build the messages of a load test from the command line or from a data file."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar, cast

from ..._error_output import UsageError
from ..._input_reading import STANDARD_INPUT, read_input

M = TypeVar("M")
_NUMBER = re.compile(r"\{\{\s*number\s*(?:%\s*(0*[1-9]\d*)\s*)?\}\}")
_MEANT = re.compile(r"\{\{\s*number\s*(?:[^\w\s{}][^{}]*)?\}\}", re.IGNORECASE)
"""Matches a mistyped placeholder, such as `{{number+1}}` or `{{Number}}`. Other text in braces is sent as it is."""
_BRACES = re.compile(r"\{\{[^{}]*\}\}")
_ENTRY = re.compile(r"[^\s,]")
"""Matches the start of an array's next entry, or the end of the array."""
_LINES = "write one JSON object a line, or one array of them"


class MessageText(NamedTuple):
    """The JSON text of a message and its place in the input file. `where` is empty for the command line."""

    text: str
    where: str = ""

    @property
    def numbered(self) -> bool:
        """Whether the text contains a ``{{number}}`` placeholder."""
        return "{{" in self.text and _NUMBER.search(self.text) is not None

    def of(self, number: int) -> str:
        """Return the text with the message number filled in."""
        return _NUMBER.sub(lambda found: str(number % int(found[1]) if found[1] else number), self.text)


def read_texts(text: str | None, file: str | None) -> list[MessageText]:
    """Return the texts to send in rotation. Raises `UsageError`."""
    if text is not None and file is not None:
        raise UsageError("the messages are in --data: leave the JSON out")
    if file is None and text != "-":
        return [MessageText("{}" if text is None else text)]
    return _in(read_input("-"), STANDARD_INPUT) if file is None or file == "-" else _in(read_input(file), file)


def placeholder_warning(texts: Sequence[MessageText]) -> str:
    """Return a warning about text in braces that may be a misspelt placeholder, or an empty string."""
    braces = (_BRACES.findall(_NUMBER.sub("", text.text)) for text in texts if "{{" in text.text)
    first, *more = dict.fromkeys(each for found in braces for each in found) or ("",)
    if not first:
        return ""
    others = f" (and {len(more)} more)" if more else ""
    return f"{first}{others} is sent as text. For the message's number, write {{{{number}}}} or {{{{number%100}}}}"


def _in(text: str, name: str) -> list[MessageText]:
    """Split the text of a file into messages."""
    try:
        whole: Any = json.loads(text)
    except (ValueError, RecursionError):
        found = _with_numbers(text, name)
        if found is None:
            # `splitlines` would also split at other line separators, which a JSON string may contain.
            lines = enumerate(text.split("\n"), 1)
            found = [
                MessageText(_unquoted(line.strip()), f"{name}, line {number}") for number, line in lines if line.strip()
            ]
    else:
        entries = cast("list[Any]", whole) if isinstance(whole, list) else [whole]
        written = (json.dumps(entry, ensure_ascii=False) for entry in entries)
        found = [MessageText(entry, f"{name}, message {number}") for number, entry in enumerate(written, 1)]
    if not found:
        raise UsageError(f"{name} has no message: {_LINES}")
    return found


def _with_numbers(text: str, name: str) -> list[MessageText] | None:
    """Split an array or a single object that is valid JSON except for ``{{number}}`` placeholders.

    Returns None if the text must be read line by line. Raises `UsageError` for an invalid array.
    """
    masked = _NUMBER.sub(lambda found: "1" * len(found[0]), text)  # The mask preserves every position.
    is_array, decoder = masked.lstrip().startswith("["), json.JSONDecoder()
    try:
        decoder.decode(masked)
    except json.JSONDecodeError as error:
        if not is_array or error.msg == "Extra data":
            return None
        raise UsageError(f"{name}, line {error.lineno}: not JSON: {error.msg} (column {error.colno})") from None
    except (ValueError, RecursionError):
        return None
    if not is_array:
        return [MessageText(text.strip(), f"{name}, message 1")]
    found: list[MessageText] = []
    end = masked.index("[") + 1
    while (begin := _ENTRY.search(masked, end)) is not None and begin[0] != "]":
        _, end = decoder.raw_decode(masked, begin.start())
        found.append(MessageText(text[begin.start() : end], f"{name}, message {len(found) + 1}"))
    return found


def _unquoted(line: str) -> str:
    """Undo the quoting of a spreadsheet cell, which is enclosed in quotes and has its own quotes doubled."""
    return line[1:-1].replace('""', '"') if line.startswith('"{""') and line.endswith('}"') else line


class MessageTemplates(Generic[M]):
    """Builds the message for each message number. A message without a placeholder is built only once.

    Args:
        texts: the texts to send in rotation.
        make: builds a message from JSON text. It may raise `UsageError`.

    Raises:
        UsageError: a line is not a valid message. The error names the line.
    """

    def __init__(self, texts: Sequence[MessageText], make: Callable[[str], M]) -> None:
        self._texts = texts
        self._make = make
        first = [self._made(text, number) for number, text in enumerate(texts)]
        self._ready: list[M | None] = [None if text.numbered else made for text, made in zip(texts, first, strict=True)]

    def __call__(self, number: int) -> M:
        place = number % len(self._texts)
        ready = self._ready[place]
        return self._make(self._texts[place].of(number)) if ready is None else ready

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
                raise UsageError(f"{where}not JSON: {error}: {_LINES}") from None
        try:
            return self._make(written)
        except UsageError as error:
            hint = ": the message's number is written {{number}}" if "{{" in written else ""
            raise UsageError(f"{where}{error}{hint}") from None

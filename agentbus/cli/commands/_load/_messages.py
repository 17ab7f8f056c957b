"""The messages of a load test: from the command's words, or from a file as people save it."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar, cast

from ..._error_output import UsageError
from ..._input import STANDARD_INPUT, read_input

M = TypeVar("M")
_NUMBER = re.compile(r"\{\{\s*number\s*(?:%\s*(0*[1-9]\d*)\s*)?\}\}")
_MEANT = re.compile(r"\{\{\s*number\s*(?:[^\w\s{}][^{}]*)?\}\}", re.IGNORECASE)
"""What was to be a number: `{{number+1}}`, `{{Number}}`. Other text between braces is text."""
_BRACES = re.compile(r"\{\{[^{}]*\}\}")
_ENTRY = re.compile(r"[^\s,]")
"""The begin of an array's next entry, or the array's end."""
_LINES = "write one JSON object a line, or one array of them"


class Text(NamedTuple):
    """A message in JSON, and where it stands; empty for the command's words."""

    text: str
    where: str = ""

    @property
    def numbered(self) -> bool:
        """Whether each message of it is another."""
        return "{{" in self.text and _NUMBER.search(self.text) is not None

    def of(self, number: int) -> str:
        """The text of the message of that number."""
        return _NUMBER.sub(lambda found: str(number % int(found[1]) if found[1] else number), self.text)


def read_texts(text: str | None, file: str | None) -> list[Text]:
    """What is to be sent in turn. Raises `UsageError`."""
    if text is not None and file is not None:
        raise UsageError("the messages are in --data: leave the JSON out")
    if file is None and text != "-":
        return [Text("{}" if text is None else text)]
    return _in(read_input("-"), STANDARD_INPUT) if file is None or file == "-" else _in(read_input(file), file)


def told_as_text(texts: Sequence[Text]) -> str:
    """A line about what stands between braces and is no number, `{{nummer}}` say: it may be misspelt. Empty for
    nothing."""
    braces = (_BRACES.findall(_NUMBER.sub("", text.text)) for text in texts if "{{" in text.text)
    first, *more = dict.fromkeys(each for found in braces for each in found) or ("",)
    if not first:
        return ""
    others = f" (and {len(more)} more)" if more else ""
    return f"{first}{others} is sent as text: the message's number is {{{{number}}}}, its remainder {{{{number%100}}}}"


def _in(text: str, name: str) -> list[Text]:
    """The messages in the text of a file."""
    try:
        whole: Any = json.loads(text)
    except (ValueError, RecursionError):
        found = _with_numbers(text, name)
        if found is None:
            lines = enumerate(text.split("\n"), 1)  # not by `splitlines`: a text in JSON may hold other ends of lines
            found = [Text(_unquoted(line.strip()), f"{name}, line {number}") for number, line in lines if line.strip()]
    else:
        entries = cast("list[Any]", whole) if isinstance(whole, list) else [whole]
        written = (json.dumps(entry, ensure_ascii=False) for entry in entries)
        found = [Text(entry, f"{name}, message {number}") for number, entry in enumerate(written, 1)]
    if not found:
        raise UsageError(f"{name} has no message: {_LINES}")
    return found


def _with_numbers(text: str, name: str) -> list[Text] | None:
    """The messages of an array, or the one object, that is JSON but for `{{number}}` in place of numbers. None if the
    text is to be read line by line. Raises `UsageError` for an array with a mistake."""
    masked = _NUMBER.sub(lambda found: "1" * len(found[0]), text)  # so each character keeps its place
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
        return [Text(text.strip(), f"{name}, message 1")]
    found: list[Text] = []
    end = masked.index("[") + 1
    while (begin := _ENTRY.search(masked, end)) is not None and begin[0] != "]":
        _, end = decoder.raw_decode(masked, begin.start())
        found.append(Text(text[begin.start() : end], f"{name}, message {len(found) + 1}"))
    return found


def _unquoted(line: str) -> str:
    """The JSON in a cell of a spreadsheet, which is saved between quotes and with each of its own doubled."""
    return line[1:-1].replace('""', '"') if line.startswith('"{""') and line.endswith('}"') else line


class Numbered(Generic[M]):
    """The message of each number. Those without a number in them are made once.

    Args:
        texts: what is sent in turn.
        make: makes a message of a JSON text. It may raise `UsageError`.

    Raises:
        UsageError: a text is no such message; it names the line.
    """

    def __init__(self, texts: Sequence[Text], make: Callable[[str], M]) -> None:
        self._texts = texts
        self._make = make
        first = [self._made(text, number) for number, text in enumerate(texts)]
        self._ready: list[M | None] = [None if text.numbered else made for text, made in zip(texts, first, strict=True)]

    def __call__(self, number: int) -> M:
        place = number % len(self._texts)
        ready = self._ready[place]
        return self._make(self._texts[place].of(number)) if ready is None else ready

    def _made(self, text: Text, number: int) -> M:
        written, where = text.of(number), f"{text.where}: " if text.where else ""
        if wrong := _MEANT.search(written):
            raise UsageError(f"{where}{wrong[0]} is no number of a message: write {{{{number}}}} or {{{{number%100}}}}")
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

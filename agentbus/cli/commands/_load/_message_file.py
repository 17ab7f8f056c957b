"""Split the data file of a load test into messages, without holding the file in memory.

A file contains JSON lines, one JSON array, or one JSON value on several lines. A ``{{number}}`` outside a string is not
valid JSON. To find the end of a value, the reader therefore decodes a copy of its buffer in which digits have replaced
the placeholders.
"""

from __future__ import annotations

import json
import re
import weakref
from collections.abc import Callable, Iterator
from copy import copy
from tempfile import SpooledTemporaryFile
from typing import NamedTuple

from ..._error_output import UsageError
from ..._input_reading import input_name, read_chunks

NUMBER = re.compile(r"\{\{\s*number\s*(?:%\s*(0*[1-9]\d*)\s*)?\}\}")
FORMATS = "write one JSON object a line, or one array of them"
CHUNK = 1 << 16
"""The number of characters that are read at once."""
MARGIN = 256
"""This close to the end of the buffer, a number, a keyword or a placeholder may be incomplete."""
IN_MEMORY_BYTES = 16 << 20
"""Larger input is copied to a temporary file."""

_NOT_SPACE = re.compile(r"\S")
_OPEN_STRING = re.compile(r'"(?:[^"\\]++|\\.?)*+\Z')
_DECODER = json.JSONDecoder()


class MessageText(NamedTuple):
    """The JSON text of a message and its place in the input file. `where` is empty for the command line."""

    text: str
    where: str = ""

    @property
    def numbered(self) -> bool:
        """Whether the text contains a ``{{number}}`` placeholder."""
        return "{{" in self.text and NUMBER.search(self.text) is not None

    def of(self, number: int) -> str:
        """Return the text with the message number filled in."""
        return NUMBER.sub(lambda found: str(number % int(found[1]) if found[1] else number), self.text)


class _InputCopy:
    """A decoded copy of the input. A test reads its messages repeatedly, which a pipe does not allow."""

    def __init__(self, file: str) -> None:
        self._text = SpooledTemporaryFile(IN_MEMORY_BYTES, "w+", encoding="utf-8", newline="")  # noqa: SIM115
        weakref.finalize(self, self._text.close)
        try:
            for chunk in read_chunks(file):
                self._text.write(chunk)
            self._text.flush()
        except OSError as error:
            raise UsageError(
                f"{input_name(file)} cannot be copied to a temporary file: {error.strerror}. Set TMPDIR to a folder "
                "with enough space."
            ) from None

    def read(self, offset: int, characters: int) -> tuple[str, int]:
        """Return the text at an offset, and the offset that follows it."""
        self._text.seek(offset)
        return self._text.read(characters), self._text.tell()


class MessageReader(Iterator[MessageText]):
    """Iterates over the messages of a file, or of standard input for ``-``. `copy.copy` gives an independent reader.

    Attributes:
        count: the number of messages that were returned.

    Raises:
        UsageError: the input cannot be read, or its array is invalid.
    """

    def __init__(self, file: str) -> None:
        self.name = input_name(file)
        self.count = 0
        self._input = _InputCopy(file)
        self._offset = 0  # the place in the input at which the buffer ends
        self._buffer = ""
        self._masked = ""  # the buffer, with digits in place of placeholders
        self._at = 0  # the index of the buffer's first unread character
        self._line = 1  # the line of that character
        self._column = 1  # the column of that character
        self._read = copy(self)._detect_format()

    def __next__(self) -> MessageText:
        try:
            message = self._read(self)
        except (ValueError, RecursionError) as error:
            cause = str(error)
            place = copy(self)
            if isinstance(error, json.JSONDecodeError):
                place._take(error.pos)
                cause = f"{error.msg} (column {place._column})"
            raise UsageError(f"{self.name}, line {place._line}: not JSON: {cause}") from None
        if message is None:
            raise StopIteration
        self.count += 1
        return message

    # -- formats ---------------------------------------------------------------------------------------------------

    def _detect_format(self) -> Callable[[MessageReader], MessageText | None]:
        """Return the method that reads a message of this file. This consumes input."""
        is_array = self._peek() == "["
        try:
            # An array may be as large as the file, so only its start is decoded.
            self._take(_DECODER.raw_decode(self._masked, self._at)[1] if is_array else self._value_end())
        except ValueError, RecursionError:
            return MessageReader._entry if is_array else MessageReader._next_line
        if self._peek():
            return MessageReader._next_line
        return MessageReader._entry if is_array else MessageReader._value

    def _next_line(self) -> MessageText | None:
        if not self._peek():
            return None
        while (end := self._buffer.find("\n", self._at)) < 0 and self._fill():
            pass
        line = self._take(len(self._buffer) if end < 0 else end).rstrip()
        return MessageText(_unquoted(line), f"{self.name}, line {self._line}")

    def _value(self) -> MessageText | None:
        if not self._peek():
            return None
        return MessageText(self._take(self._value_end()), f"{self.name}, message {self.count + 1}")

    def _entry(self) -> MessageText | None:
        if not self.count:
            self._skip("[")
        if self._skip("]"):
            if self._peek():
                raise self._syntax_error("Extra data")
            self._read = MessageReader._value  # It returns None at the end of the input.
            return None
        if self.count and not self._skip(","):
            raise self._syntax_error("Expecting ',' delimiter")
        if not self._peek():
            raise self._syntax_error("Expecting value")
        return self._value()

    def _syntax_error(self, text: str) -> json.JSONDecodeError:
        return json.JSONDecodeError(text, self._buffer, self._at)

    # -- the buffer ------------------------------------------------------------------------------------------------

    def _value_end(self) -> int:
        """Read until the buffer contains the next JSON value, and return the index of its end."""
        while True:
            safe = len(self._masked) - MARGIN
            try:
                _, end = _DECODER.raw_decode(self._masked, self._at)
            except json.JSONDecodeError as error:
                incomplete = error.pos >= safe or _OPEN_STRING.match(self._masked, error.pos)
                if not (incomplete and self._fill()):
                    raise
            else:
                if end < safe or not self._fill():
                    return end

    def _fill(self) -> bool:
        """Read more input, and return whether there was any. The buffer doubles for a long message."""
        more, self._offset = self._input.read(self._offset, max(CHUNK, len(self._buffer) - self._at))
        if more:
            self._buffer = self._buffer[self._at :] + more
            self._masked = NUMBER.sub(lambda found: "1" * len(found[0]), self._buffer)
            self._at = 0
        return bool(more)

    def _take(self, end: int) -> str:
        """Consume and return the buffer up to an index."""
        text = self._buffer[self._at : end]
        self._at = end
        newlines = text.count("\n")
        self._line += newlines
        self._column = len(text) - text.rfind("\n") if newlines else self._column + len(text)
        return text

    def _peek(self) -> str:
        """Consume white space, and return the next character. At the end of the input, return an empty string."""
        while (found := _NOT_SPACE.search(self._buffer, self._at)) is None:
            self._take(len(self._buffer))
            if not self._fill():
                return ""
        self._take(found.start())
        return found[0]

    def _skip(self, character: str) -> bool:
        """Consume a character if it comes next, and return whether it did."""
        found = self._peek() == character
        if found:
            self._take(self._at + 1)
        return found


def _unquoted(line: str) -> str:
    """Undo the quoting of a spreadsheet cell, which is enclosed in quotes and has its own quotes doubled."""
    return line[1:-1].replace('""', '"') if line.startswith('"{""') and line.endswith('}"') else line

"""Read the input of ``call`` and ``load``, up to a size limit."""

from __future__ import annotations

import codecs
import json
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from typing import BinaryIO

from ._error_output import UsageError

MAX_INPUT_MIB = 256
STANDARD_INPUT = "standard input"


def input_name(file: str) -> str:
    """Return the name of the input for error messages."""
    return STANDARD_INPUT if file == "-" else file


def read_chunks(file: str) -> Iterator[str]:
    """Yield the text of a file, or of standard input for ``-``, which must be in UTF-8.

    Raises:
        UsageError: the input cannot be read, is too large, or is not text.
    """
    name = input_name(file)
    try:
        with nullcontext(sys.stdin.buffer) if file == "-" else open(file, "rb") as source:
            yield from _decoded(_limited(source, name), name)
    except OSError as error:
        raise UsageError(f"no messages in {file!r}: {error.strerror}") from None


def read_json_input() -> str:
    """Return standard input, which must be one JSON value. Raises `UsageError`."""
    text = "".join(read_chunks("-"))
    try:
        json.loads(text)
    except (ValueError, RecursionError) as error:
        cause = f"is not JSON: {error}" if text.strip() else "is empty"
        raise UsageError(f"{STANDARD_INPUT} {cause}. Give the request as one JSON value.") from None
    return text


def _decoded(chunks: Iterator[bytes], name: str) -> Iterator[str]:
    line = 1
    try:
        for text in codecs.iterdecode(chunks, "utf-8-sig"):
            line += text.count("\n")
            yield text
    except UnicodeDecodeError as error:
        line += error.object.count(b"\n", 0, error.start)
        raise UsageError(f"{name}, line {line}: not UTF-8. Save the JSON as a text file in UTF-8.") from None


def _limited(source: BinaryIO, name: str) -> Iterator[bytes]:
    size = 0
    while chunk := source.read(1 << 20):
        size += len(chunk)
        if size > MAX_INPUT_MIB << 20:
            raise UsageError(
                f"{name} is larger than the limit of {MAX_INPUT_MIB} MiB. Give less input, or add large data with "
                "`agentbus content add` and send its address."
            )
        yield chunk

"""Read the complete input of ``call`` and ``load``, up to a size limit."""

from __future__ import annotations

import json
import sys
from typing import BinaryIO

from agentbus.tables._binary_file_detection import binary_format

from ._error_output import UsageError

MAX_INPUT_MIB = 256
STANDARD_INPUT = "standard input"


def read_input(file: str) -> str:
    """Return the text of a file, or of standard input for ``-``, in any Unicode encoding.

    Raises:
        UsageError: the input cannot be read, is too large, or is not text.
    """
    name = STANDARD_INPUT if file == "-" else file
    try:
        if file == "-":
            content = _limited(sys.stdin.buffer, name)
        else:
            with open(file, "rb") as source:
                content = _limited(source, name)
    except OSError as error:
        raise UsageError(f"no messages in {file!r}: {error.strerror}") from None
    encoding = json.detect_encoding(content)
    try:
        return content.decode(encoding)
    except UnicodeDecodeError as error:
        if found := binary_format(bytes(content[: 1 << 16])):
            raise UsageError(f"{name} is {found[0]}. Give a text file with JSON.") from None
        line = content.count(b"\n", 0, error.start) + 1
        raise UsageError(f"{name}, line {line}: not {encoding.upper()}: save the file as UTF-8") from None


def read_json_input() -> str:
    """Return standard input, which must be one JSON value. Raises `UsageError`."""
    text = read_input("-")
    try:
        json.loads(text)
    except (ValueError, RecursionError) as error:
        cause = f"is not JSON: {error}" if text.strip() else "is empty"
        raise UsageError(f"{STANDARD_INPUT} {cause}. Give the request as one JSON value.") from None
    return text


def _limited(source: BinaryIO, name: str) -> bytearray:
    content = bytearray()
    while chunk := source.read(1 << 20):
        content += chunk
        if len(content) > MAX_INPUT_MIB << 20:
            raise UsageError(
                f"{name} is larger than the limit of {MAX_INPUT_MIB} MiB. Give less input, or add large data with "
                "`agentbus content add` and send its address."
            )
    return content

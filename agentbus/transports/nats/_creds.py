"""Reads a ``.creds`` file, which holds a user's JWT and NKEY seed.

nats-py's own reader keeps a carriage return as part of each value, and never returns if the file has no JWT. This
module finds the two values and gives nats-py a clean copy.
"""

from __future__ import annotations

import json
import re

from ...errors import Unauthorized

MAX_BYTES = 1 << 20
"""A real file has a few kilobytes."""
_SECTIONS = {"NATS USER JWT": r"[\w.=-]+", "USER NKEY SEED": r"[A-Z2-7]+"}
"""The title of each section, and the pattern of its value."""


def read_creds(path: str) -> str:
    """Return the file's JWT and seed in the layout that ``nsc`` writes.

    Raises:
        OSError: the file cannot be read.
        Unauthorized: a section is missing or damaged. The error does not quote the file, which holds a secret.
    """
    with open(path, "rb") as file:
        content = file.read(MAX_BYTES)
    text = content.decode(json.detect_encoding(content), "replace")
    return "".join(
        f"-----BEGIN {title}-----\n{_value(text, title, path)}\n------END {title}------\n\n" for title in _SECTIONS
    )


def _value(text: str, title: str, path: str) -> str:
    # A mail program may have wrapped the long line, so all white space between the markers is dropped.
    found = re.search(rf"BEGIN {title}-*(.*?)(?:-{{3,6}}END {title}|\Z)", text, re.DOTALL)
    value = "".join(found[1].split()) if found else ""
    if not re.fullmatch(_SECTIONS[title], value, re.ASCII):
        raise Unauthorized(
            f"the credentials file {path} has {'a damaged' if found else 'no'} section 'BEGIN {title}'. "
            "Copy the complete .creds file again."
        )
    return value

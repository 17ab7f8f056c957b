"""Conversions of strings that several packages need."""

from __future__ import annotations

import re
from collections.abc import Sequence

_WORD = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")


def abbreviated_list(items: Sequence[str], limit: int = 10) -> str:
    """Join the first `limit` items with commas, and append the number of omitted items."""
    shown = ", ".join(items[:limit])
    return shown if len(items) <= limit else f"{shown}, and {len(items) - limit:,} more"


def clip(text: str, limit: int = 2000) -> str:
    """Truncate a string to `limit` characters with an ellipsis, and replace lone surrogates, which protobuf rejects."""
    short = text if len(text) <= limit else f"{text[: limit - 1]}…"
    return short.encode("utf-8", "replace").decode("utf-8")


def plural(count: int, noun: str) -> str:
    """Return a count with its noun, such as ``1 call`` or ``2 calls``."""
    return f"{count} {noun}{'s' * (count != 1)}"


def in_kebab_case(name: str) -> str:
    """Converts ``HTTPProbe`` or ``http_probe`` to ``http-probe``."""
    return _WORD.sub("-", name).replace("_", "-").strip("-").lower()


def join_sentences(*sentences: str | None) -> str:
    """Join the sentences that are not empty. An error's message may lack its full stop, which is then added."""
    text = ""
    for sentence in filter(None, sentences):
        separator = "" if not text else " " if text.endswith((".", "!", "?")) else ". "
        text += separator + sentence
    return text

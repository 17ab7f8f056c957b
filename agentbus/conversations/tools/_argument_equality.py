"""Decides whether a model has written the same arguments twice. Does no I/O.

The canonical form is part of idempotency keys, so it must never change.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any


def canonical_arguments(arguments: str, schema: Mapping[str, Any]) -> str:
    """Return a string that ignores the order of fields, the format of numbers, and arguments with their defaults."""
    try:
        given = {name: _canonical(value) for name, value in json.loads(arguments).items()}
        for name, parameter in schema.get("properties", {}).items():
            match parameter:
                case {"default": default} if given.get(name) == _canonical(default):
                    del given[name]
                case _:
                    pass
    except AttributeError, TypeError, ValueError, RecursionError:  # The arguments or the schema are malformed.
        return arguments
    return json.dumps(given, sort_keys=True)


def _canonical(value: object) -> str:
    return json.dumps(json.loads(json.dumps(value), parse_float=_number), sort_keys=True)


def _number(text: str) -> float:
    number = float(text)
    return int(number) if number.is_integer() else number

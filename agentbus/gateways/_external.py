"""What `McpTools` and `A2aAgent` share: the checks of an external server's address and headers."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import cast
from urllib.parse import urlsplit

from ..errors import ConfigurationError, said
from ..messaging._serialization import clip

CONNECT_S = 10.0


def checked_url(url: object, example: str) -> str:
    try:
        if isinstance(url, str) and urlsplit(url).scheme in ("http", "https") and urlsplit(url).hostname:
            return url
    except ValueError:
        pass
    raise ConfigurationError(f"url= is not an HTTP address. Write it like {example}")


def checked_headers(headers: object) -> dict[str, str]:
    """Raises `ConfigurationError`, which does not quote a value, because it may be a key."""
    if headers is not None and not isinstance(headers, Mapping):
        raise ConfigurationError('headers= takes a dictionary, such as {"Authorization": "Bearer KEY"}')
    checked: dict[str, str] = {}
    for name, value in cast("Mapping[object, object]", headers or {}).items():
        if not isinstance(name, str) or not isinstance(value, str) or not re.fullmatch("[ -~]*", value):
            raise ConfigurationError(f"the header {name!r} must be one line of ASCII text. Check for a final newline")
        checked[name] = value.strip()
    return checked


def cause_of(error: BaseException) -> str:
    """Describe an error of an SDK in one line. The MCP client wraps errors in exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = cast("BaseException", error.exceptions[0])  # pyright: ignore[reportUnknownMemberType]
    return clip(f"{type(error).__name__}: {said(error)}".partition("\n")[0].removesuffix(": "), 1000)

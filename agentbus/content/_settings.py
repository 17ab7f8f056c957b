"""Where this user's content is, and how much there may be."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path

from ..errors import ConfigurationError
from ..transports.embedded._config import state_home

FOLDER = "AGENTBUS_CONTENT"
LIMIT = "AGENTBUS_CONTENT_LIMIT"
REPLICATED = "replicated"
"""A file in the folder of a store: there are to be several copies of something in it, so each node looks after them."""
_SIZE = re.compile(r"([0-9]+(?:[.,][0-9]+)?)\s*(?:([kmgt]?)(i?)b?)?", re.IGNORECASE | re.ASCII)
_POWERS = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4}


def content_folder(environment: Mapping[str, str] = os.environ) -> Path:
    """The folder of this user's store: AGENTBUS_CONTENT, else ``content`` in AGENTBUS_HOME. Raises
    `ConfigurationError`."""
    if chosen := environment.get(FOLDER):
        return Path(chosen).expanduser().absolute()
    return state_home(environment) / "content"


def content_limit(folder: Path, environment: Mapping[str, str] = os.environ) -> int:
    """The most bytes that the store may have: AGENTBUS_CONTENT_LIMIT, else half of the disk. Raises
    `ConfigurationError`."""
    if text := environment.get(LIMIT, "").strip():
        return size_of(text, LIMIT)
    there = next(path for path in (folder, *folder.parents) if path.exists())
    return shutil.disk_usage(there).total // 2


def size_of(text: str, what: str) -> int:
    """The bytes that a text like ``20 GiB``, ``500MB`` or ``1.5g`` says. Raises `ConfigurationError`."""
    found = _SIZE.fullmatch(text.strip())
    if found is None:
        raise ConfigurationError(f"{what}={text!r} is no size: write 20GiB, 500MB or a number of bytes")
    number, unit, binary = found.groups()
    base = 1024 if binary or not text.strip().lower().endswith("b") else 1000
    return int(float(number.replace(",", ".")) * base ** _POWERS[(unit or "").lower()])

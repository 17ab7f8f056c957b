"""The size limit of the user's content store.

``AGENTBUS_CONTENT_LIMIT`` sets the limit, as in ``20GiB``, and the default is half of the disk. ``AGENTBUS_CONTENT``
sets the store's folder, and the default is ``content`` in ``AGENTBUS_HOME``.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path

from ..errors import ConfigurationError

LIMIT = "AGENTBUS_CONTENT_LIMIT"
_SIZE = re.compile(r"([0-9]+(?:[.,][0-9]+)?)\s*(?:([kmgt]?)(i?)b?)?", re.IGNORECASE | re.ASCII)
_POWERS = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4}


def content_limit(folder: Path, environment: Mapping[str, str] = os.environ) -> int:
    """Return AGENTBUS_CONTENT_LIMIT in bytes, or else half of the disk. Raises `ConfigurationError`."""
    if text := environment.get(LIMIT, "").strip():
        return size_of(text, LIMIT)
    there = next(path for path in (folder, *folder.parents) if path.exists())
    return shutil.disk_usage(there).total // 2


def size_of(text: str, what: str) -> int:
    """Parse a size such as ``20 GiB``, ``500MB`` or ``1.5g`` into bytes. Raises `ConfigurationError`."""
    found = _SIZE.fullmatch(text.strip())
    if found is None:
        raise ConfigurationError(f"{what}={text!r} is not a size. Write 20GiB, 500MB or a number of bytes")
    number, unit, binary = found.groups()
    base = 1024 if binary or not text.strip().lower().endswith("b") else 1000
    return int(float(number.replace(",", ".")) * base ** _POWERS[(unit or "").lower()])

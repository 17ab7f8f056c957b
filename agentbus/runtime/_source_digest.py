"""Tells whether agents in different programs are of the same code."""

from __future__ import annotations

import inspect
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path

from ..agents._agent import Agent

DIGEST_BYTES = 8


@lru_cache(maxsize=1024)
def source_of(kind: type[Agent]) -> str:
    """A digest of the files that an agent's class is defined in, as they are when it is first hosted; empty where there
    are none, as in a notebook."""
    digest = blake2b(digest_size=DIGEST_BYTES)
    for each in kind.__mro__[: kind.__mro__.index(Agent)]:
        try:
            digest.update(Path(inspect.getfile(each)).read_bytes())
        except (OSError, TypeError):
            return ""
    return digest.hexdigest()

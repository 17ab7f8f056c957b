"""Moves full garbage collections out of the tests, to the time between two tests.

A process that runs the suite holds millions of objects, so a full collection takes seconds on a slow machine. Inside
a test, such a pause makes timeouts expire. Collections of the two young generations remain automatic.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator

import pytest

NEVER = 1_000_000_000
DUE = 500
"""The number of collections of the middle generation after which a full collection is due."""


@pytest.fixture(autouse=True, scope="session")
def no_automatic_full_collections() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(*before[:2], NEVER)
    yield
    gc.set_threshold(*before)


@pytest.fixture(autouse=True)
def full_collection_if_due() -> None:
    if gc.get_count()[2] >= DUE:
        gc.collect()

"""A lock on a file, for one process at a time. It ends with its process."""

from __future__ import annotations

import os
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from ..._file_operations import lock
from ...errors import Busy, ConfigurationError

PAUSE_S = 0.005


@contextmanager
def locked(path: Path, what: str, wait_s: float) -> Generator[None]:
    """Holds the lock within the block. Errors name `what` is locked.

    Raises:
        ConfigurationError: the lock's file can't be made. Busy: another process has had it for `wait_s`.
    """
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        raise ConfigurationError(f"can't write to {path.parent}: {error.strerror}") from None
    try:
        until = time.monotonic() + wait_s
        while not lock(descriptor):
            if time.monotonic() > until:
                raise Busy(f"another process has had {what} for {wait_s:g} s: try again")
            time.sleep(PAUSE_S)
        yield
    finally:
        os.close(descriptor)

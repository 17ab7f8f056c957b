"""Measures the CPU time and the memory of this process, for service discovery."""

from __future__ import annotations

import os
import socket
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """The process of a node. Nodes in one process report the same values.

    Attributes:
        host: The machine's name. It is empty if the node reports no usage.
        cpu_s: The CPU time of all threads since the process started, without child processes.
        memory_bytes: The resident memory. On macOS, this is its peak.
    """

    host: str = ""
    cpu_s: float = 0.0
    memory_bytes: int = 0


def process_usage() -> ProcessUsage:
    """Measure this process now."""
    return ProcessUsage(socket.gethostname(), round(time.process_time(), 3), _memory_bytes())


def _memory_bytes() -> int:
    if sys.platform == "win32":
        from .._support._win32 import working_set_bytes

        return working_set_bytes()
    with suppress(OSError):
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    with suppress(ImportError):
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    return 0

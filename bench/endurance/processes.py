"""Read the resource usage of this process's descendants from ``/proc``."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from .report import Usage


def usages(folder: Path) -> dict[str, Usage]:
    """Return the usage of each agentbus and nats-server process. `folder` contains the machines' home folders."""
    found: dict[str, Usage] = {}
    for process in _descendants(Path("/proc/self")):
        with suppress(FileNotFoundError, ProcessLookupError):
            if role := _role((process / "cmdline").read_text("utf-8").split("\0")):
                machine = (process / "cwd").readlink().relative_to(folder).parts[0]
                found[f"{machine} {role}"] = _usage(process)
    return found


def _descendants(process: Path) -> Iterator[Path]:
    for children in process.glob("task/*/children"):
        with suppress(FileNotFoundError, ProcessLookupError):
            for pid in children.read_text("ascii").split():
                yield Path("/proc", pid)
                yield from _descendants(Path("/proc", pid))


def _role(words: list[str]) -> str | None:
    program = Path(words[0]).name
    if program == "nats-server":
        return None if any(word.endswith("check.conf") for word in words) else program  # a check of the store
    if not program.startswith("python") or "cluster" in words:
        return None
    if "server" in words:
        return "server and enroller"
    if "run" not in words:
        return "dashboard" if "dashboard" in words else "helper"
    is_child = any(word.startswith("--parent=") for word in words)
    return "supervisor" if "--heal" in words and not is_child else "node"


def _usage(process: Path) -> Usage:
    fields = (process / "stat").read_text("utf-8").rpartition(") ")[2].split()
    resident_pages, file_pages = map(int, (process / "statm").read_text("ascii").split()[1:3])
    anonymous_pages = resident_pages - file_pages  # The kernel can reclaim the pages of files, which would hide growth.
    return Usage(
        pid=int(process.name),
        megabytes=anonymous_pages * os.sysconf("SC_PAGE_SIZE") / 1e6,
        cpu_s=(int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"),
        descriptors=len(os.listdir(process / "fd")),
    )

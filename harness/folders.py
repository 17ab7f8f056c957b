"""Read a folder while a server, a thread or the kernel changes it.

An entry can disappear after it was listed. `Path.rglob`, `Path.stat` and `shutil.copytree` then raise an error, whereas
these functions leave the entry out.
"""

from __future__ import annotations

import glob
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from agentbus._support._file_operations import WINDOWS, replace_file


def paths_in(folder: Path, pattern: str = "**/*") -> list[Path]:
    """List the files and folders that match a glob pattern, including hidden ones."""
    return [folder / name for name in sorted(glob.glob(pattern, root_dir=folder, recursive=True, include_hidden=True))]


def map_files[T](function: Callable[[Path], T], folder: Path, pattern: str = "**/*") -> dict[Path, T]:
    """Apply a function to each matching file, and return the results by path."""
    results: dict[Path, T] = {}
    for path in paths_in(folder, pattern):
        with suppress(FileNotFoundError, ProcessLookupError):  # /proc raises the latter for a process that has ended.
            if path.is_file():
                results[path] = function(path)
    return results


def total_size(folder: Path, pattern: str = "**/*") -> int:
    return sum(map_files(os.path.getsize, folder, pattern).values())


def copy_folder(source: Path, target: Path) -> Path:
    """Copy a folder with its permissions, and return the copy."""
    entries = list(source.iterdir())
    target.mkdir(mode=source.stat().st_mode)
    for entry in entries:
        with suppress(FileNotFoundError):
            copy = copy_folder if entry.is_dir() else _copy_file
            copy(entry, target / entry.name)
    return target


def _copy_file(source: Path, target: Path) -> None:
    if WINDOWS:  # `shutil` does not copy access lists, so make the copy private.
        replace_file(target, source.read_bytes(), sync=False)
    else:
        shutil.copy2(source, target)


def is_stopped(pid: int) -> bool:
    """Return whether SIGSTOP has reached every thread of a process."""
    if sys.platform != "linux":  # Only Linux stops each thread separately.
        return b"T" in subprocess.check_output(["ps", "-o", "state=", "-p", str(pid)])
    lines = map_files(Path.read_text, Path(f"/proc/{pid}/task"), "*/stat").values()
    return {line.rpartition(")")[2].split()[0] for line in lines} == {"T"}

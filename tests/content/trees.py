"""Folders as dictionaries: a string is a file, a dictionary is a folder, and a `Symlink` is a link."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Symlink:
    target: str | Path


def make(path: Path, content) -> Path:
    if isinstance(content, Symlink):
        path.symlink_to(content.target)
    elif isinstance(content, str):
        path.write_text(content)
    else:
        path.mkdir(parents=True, exist_ok=True)
        for name, inner in content.items():
            make(path / name, inner)
    return path


def read(path: Path):
    if path.is_symlink():
        return Symlink(os.readlink(path))
    return {each.name: read(each) for each in path.iterdir()} if path.is_dir() else path.read_text()

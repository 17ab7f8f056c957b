"""Turns a folder on the disk into blocks, and reports the entries that it leaves out."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from ..errors import ContentInvalid
from ._dag_pb import DagLink
from ._file_dag import Write
from ._folder_dag import build_folder, build_symlink
from ._symlinks import Selection, inside_target, is_cached_file, link_target, passed_paths

HIDDEN_NAMED = 10
"""Hidden entries that the warning names. The others are counted."""
FOLLOW = "Use --links follow (links='follow' in Python) to add what it points to"


@dataclass(slots=True)
class _OpenFolder:
    """A folder whose entries are being added.

    Attributes:
        real: its path with all links resolved.
        top: the resolved folder that its links must stay in: the added folder, or the target of a followed link.
    """

    name: str
    real: Path
    top: Path
    entries: Iterator[os.DirEntry[str]]
    found: list[DagLink] = field(default_factory=list[DagLink])


def _with_parents(path: Path) -> list[Path]:
    return [path, *path.parents]


class FolderScan:
    """Adds one folder.

    Args:
        write: receives each block, children before parents.
        add_file: makes the blocks of a file.
    """

    def __init__(self, write: Write, selection: Selection, add_file: Callable[[Path], DagLink]) -> None:
        self._write = write
        self._selection = selection
        self._add_file = add_file
        # An explicit stack, because folders can be nested beyond the recursion limit.
        self._open: list[_OpenFolder] = []
        self._hidden: list[str] = []
        self._hidden_count = 0

    def run(self, root: Path) -> DagLink:
        """Return a link to the folder. Raises the errors of `_file_hashing.add_path`."""
        real = root.resolve()
        if self._is_store(real):
            raise ContentInvalid(f"{root} is the content store itself. To back it up, copy the folder")
        self._enter(str(root), "", real, real)
        while True:
            folder = self._open[-1]
            if (entry := next(folder.entries, None)) is not None:
                self._add(entry, folder)
                continue
            link = build_folder(self._open.pop().found, self._write)
            if not self._open:
                self._report_hidden()
                return link
            self._open[-1].found.append(link._replace(name=folder.name))

    def _is_store(self, folder: Path) -> bool:
        store = self._selection.store
        return store is not None and store.exists() and folder.samefile(store)

    def _enter(self, path: str, name: str, real: Path, top: Path) -> None:
        if self._is_store(real):
            self._selection.warn(f"left out {path}, which is the content store itself")
            return
        with os.scandir(path) as entries:
            self._open.append(_OpenFolder(name, real, top, iter(sorted(entries, key=lambda entry: entry.name))))

    def _add(self, entry: os.DirEntry[str], folder: _OpenFolder) -> None:
        link = None
        if entry.name.startswith(".") and not self._selection.hidden:
            self._hidden_count += 1
            if len(self._hidden) < HIDDEN_NAMED:
                self._hidden.append(entry.path)
        elif entry.is_symlink():
            link = self._symlink(entry, folder)
        elif entry.is_dir():
            self._enter(entry.path, entry.name, folder.real / entry.name, folder.top)
        else:
            link = self._add_file(Path(entry.path))
        if link is not None:
            folder.found.append(link._replace(name=entry.name))

    def _symlink(self, entry: os.DirEntry[str], folder: _OpenFolder) -> DagLink | None:
        """Returns None for a link that is left out, and for a followed folder, which `run` adds next."""
        path, mode = folder.real / entry.name, self._selection.links
        target, inside = os.readlink(path), inside_target(path, folder.top)
        if inside is not None and self._target_is_left_out(path, folder.top):
            can_follow = path.exists() and not any(map(self._is_store, _with_parents(path.resolve())))
            if mode == "follow" and can_follow:
                return self._follow(entry, target)
            self._selection.warn(
                f"the link {entry.path} -> {target} is added without its target, which is left out. "
                + (FOLLOW if can_follow else "The link will point to nothing")
            )
        if mode == "keep":
            if inside != target:
                self._selection.warn(
                    f"the link {entry.path} -> {target} leads out of the folder, and `get` refuses such links. {FOLLOW}"
                )
            return build_symlink(target, self._write)
        if inside is not None:
            return build_symlink(inside, self._write)
        if mode == "follow":
            return self._follow(entry, target)
        if is_cached_file(path):
            return self._add_file(Path(entry.path))
        broken = "" if os.path.exists(path) else " and points to nothing. Restore the missing file first"
        self._selection.warn(
            f"left out the link {entry.path} -> {target}, which leads out of the folder{broken}. {FOLLOW}"
        )
        return None

    def _target_is_left_out(self, link: Path, top: Path) -> bool:
        """Return whether a link that points into `top` needs an entry that is not added."""
        for path in passed_paths(link):
            if path == top or not path.is_relative_to(top):
                continue
            if (path.name.startswith(".") and not self._selection.hidden) or (path.is_dir() and self._is_store(path)):
                return True
            if link_target(path) is not None and inside_target(path, top) is None:
                return self._selection.links == "auto" and not is_cached_file(path)
        return False

    def _follow(self, entry: os.DirEntry[str], target: str) -> DagLink | None:
        remedy = "Remove the link, or add the folder without --links follow"
        cycle = ContentInvalid(f"the link {entry.path} -> {target} is part of a cycle. {remedy}")
        try:
            real = Path(os.path.realpath(entry.path, strict=True))
        except FileNotFoundError, NotADirectoryError:
            raise ContentInvalid(f"the link {entry.path} -> {target} points to nothing. {remedy}") from None
        except OSError as error:
            if error.errno == errno.ELOOP:
                raise cycle from None
            raise
        if not real.is_dir():
            return self._add_file(Path(entry.path))
        if any(folder.real.is_relative_to(real) for folder in self._open):
            raise cycle
        self._enter(entry.path, entry.name, real, real)
        return None

    def _report_hidden(self) -> None:
        if not (count := self._hidden_count):
            return
        more = f" and {count - len(self._hidden):,} more" if count > len(self._hidden) else ""
        self._selection.warn(
            f"left out {count:,} hidden {'entry' if count == 1 else 'entries'}: {', '.join(self._hidden)}{more}. Use"
            " --hidden (hidden=True in Python) to add hidden files and folders"
        )

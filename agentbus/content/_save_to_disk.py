"""Write content from the store to files and folders.

The content is compared with the target, and only the differences are written (see `_atomic_file_writes`). An existing
folder is never replaced, so it keeps its permissions, and may be a mount point or the target of a link. Nothing is
written outside the target, whatever names and links the content has.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import stat
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from .._concurrency._tasks import shielded, spawn
from .._support._state_folders import content_folder
from ..errors import Closed, ContentFailed, ContentInvalid
from ._add import in_own_thread
from ._atomic_file_writes import (
    TEMPORARY,
    Staging,
    is_folder,
    locked,
    needs_writing_in_place,
    remove_leftover,
    status,
    stop_on_sigterm,
    write_in_place,
)
from ._cid import RAW, Buffer, Cid, shown
from ._dag_pb import DagLink, NodeKind, read_node
from ._encrypted_files import SealedWalk
from ._file_dag import FileWalk
from ._folder_dag import FolderWalk
from ._symlinks import leads_out, link_target

Get = Callable[[Cid], Buffer]
"""Returns a block; raises if it is not there."""
Progress = Callable[[int], None]
"""Receives the bytes that were written or compared since the last call. It can raise an exception to stop the work."""
Walk = Callable[[Cid], FileWalk | SealedWalk]
"""Starts to read a file, which may be encrypted."""
MakeRoom = Callable[[Path, int], object]
"""Frees space, if it can, for a number of bytes in a folder."""
LARGE = 1 << 20
"""The file size in bytes from which room is made even if the file would fit."""
DEEPEST = 512
"""The maximum nesting depth of folders."""
FOLDERS = frozenset({NodeKind.FOLDER, NodeKind.SHARD})
STORE_ENTRY = re.compile(r"index\.db(-\w+)?|segments|manifests|leases|downloads|generation|reserve|lock|repair")
"""The names that a store uses in its folder."""


class TargetDiffers(ContentFailed):
    """The target holds other content. Remedy: choose another path, or replace the target."""

    problem = ""
    """The message without the remedy."""


class _Item(NamedTuple):
    """An entry of the content.

    Attributes:
        names: its path in the content.
        path: where it is written.
        staged: whether `path` is inside a new folder, where nothing has to be compared.
    """

    cid: Cid
    names: tuple[str, ...]
    path: Path
    staged: bool


def save(
    root: Cid,
    path: Path,
    get: Get,
    progress: Progress = lambda _: None,
    walk: Walk = FileWalk,
    *,
    replace: bool = False,
    overwrite: bool = True,
    make_room: MakeRoom | None = None,
) -> None:
    """Writes a file or folder, unless the path has that content already.

    Args:
        path: a new name, an empty folder, or for a file also a file, pipe or device. A link is followed.
        replace: make the path equal to the content, whatever it holds. Call `check_target` first.
        overwrite: whether a file may replace another file without `replace`.

    Raises:
        ContentInvalid: the blocks are no file or folder, or a link leads out of the folder.
        TargetDiffers: the path holds other content.
        ContentFailed: the disk has no room, or the path cannot be replaced.
        OSError: the path cannot be written.
    """
    kind = kind_of(root, get)
    if needs_writing_in_place(path):
        if kind in FOLDERS:
            raise ContentFailed(f"{root} is a folder, but {path} is a pipe, device or mounted file. Name a folder")
        if not path.is_file():
            write_in_place(path, _chunks(walk(root), get, progress))
        elif not _same_bytes(walk(root), path, get, progress):
            if not (replace or overwrite):
                raise _differs(path, path, "is a different file")
            write_in_place(path, _chunks(walk(root), get, progress))
        return
    real = Path(os.path.realpath(path))
    if kind not in FOLDERS and real.is_dir() and (path.is_symlink() or os.path.ismount(real)):
        raise ContentFailed(f"{root} is a file, but {path} is a linked or mounted folder. Name a file in that folder")
    real.parent.mkdir(parents=True, exist_ok=True)
    with locked(real, partial(progress, 0)), Staging() as staging:
        if kind not in FOLDERS and overwrite:
            replace = replace or not real.is_dir() or not any(real.iterdir())
        _Update(root, real, staging, get, progress, walk, partial(_check_room, make_room), replace=replace).stage()
        progress(0)
        staging.commit()


def save_stream(chunks: Iterable[Buffer], path: Path, waiting: Callable[[], object]) -> None:
    """Writes a file with the same care as `save`. For `waiting`, see `locked`. Raises `ContentFailed`, `OSError`."""
    if needs_writing_in_place(path):
        write_in_place(path, chunks)
        return
    real = Path(os.path.realpath(path))
    if real.is_dir():
        raise ContentFailed(f"{path} is a folder. Name a file")
    with locked(real, waiting), Staging() as staging:
        staging.write(staging.part_for(real), chunks, real)
        staging.commit()


@contextmanager
def stoppable(path: Path, stop: threading.Event) -> Generator[Progress]:
    """Yields a `Progress` that raises `Closed` once `stop` is set. During the block, SIGTERM sets `stop`."""

    def check(_: int) -> None:
        if stop.is_set():
            raise Closed(f"writing {path} was stopped. Start it again to get the content")

    if needs_writing_in_place(path):  # there is nothing to remove, and a pipe can block the writer indefinitely
        yield check
        return
    with stop_on_sigterm(stop):
        yield check


async def save_in_thread(
    root: Cid, path: Path, get: Get, walk: Walk, *, replace: bool = False, make_room: MakeRoom | None = None
) -> None:
    """Runs `save`. If this is cancelled, it returns after the partial files were removed."""
    stop = threading.Event()
    with stoppable(path, stop) as check:
        work = partial(save, root, path, get, check, walk, replace=replace, make_room=make_room)
        in_place = needs_writing_in_place(path)
        saving = (
            spawn(in_own_thread(work, "agentbus: write to a pipe or device"), f"save {root}", expected=Exception)
            if in_place
            else asyncio.get_running_loop().run_in_executor(None, work)
        )
        try:
            await shielded(saving)
        except asyncio.CancelledError:
            stop.set()
            if in_place:
                saving.cancel()
            await asyncio.gather(saving, return_exceptions=True)
            raise


def check_replaceable(path: Path, store: Path) -> None:
    """Raises `ContentFailed` if replacing a path would delete the working folder, the home folder or a store."""
    real = Path(os.path.realpath(path))
    stores = [("the content store", Path(os.path.realpath(each))) for each in (store, content_folder())]
    guarded = [*stores, ("the home folder", Path(os.path.realpath(os.path.expanduser("~"))))]
    with suppress(FileNotFoundError):
        guarded.append(("the working folder", Path.cwd()))
    for relation, found in (
        ("is", (what for what, folder in guarded if _same_place(real, folder))),
        ("contains", (what for what, folder in guarded[::-1] if any(_same_place(real, up) for up in folder.parents))),
        ("is inside", (what for what, folder in stores if any(_same_place(up, folder) for up in real.parents))),
    ):
        if what := next(found, None):
            raise ContentFailed(f"{path} {relation} {what}, so it cannot be replaced. Name a folder for this content")


def check_target(path: Path, store: Path, *, replace: bool = False) -> None:
    """Raises `ContentFailed` if writing to a path would damage a store, or as `check_replaceable` with `replace`."""
    if replace:
        check_replaceable(path, store)
    real = Path(os.path.realpath(path))
    for entry in (real, *real.parents):
        if STORE_ENTRY.fullmatch(entry.name) and any(_same_place(entry.parent, s) for s in (store, content_folder())):
            raise ContentFailed(f"{path} belongs to the content store {entry.parent}. Name a path outside the store")


def _same_place(one: Path, other: Path) -> bool:
    try:
        return one.samefile(other)  # This also works through bind mounts and on disks that ignore case.
    except OSError:
        return one == other


class _Update:
    """Compares content with its target, and stages the differences."""

    def __init__(
        self,
        root: Cid,
        top: Path,
        staging: Staging,
        get: Get,
        progress: Progress,
        walk: Walk,
        check_room: MakeRoom,
        *,
        replace: bool,
    ) -> None:
        self._top = top
        self._staging = staging
        self._get = get
        self._progress = progress
        self._walk = walk
        self._check_room = check_room
        self._replace = replace
        self._root = root
        self._left = [_Item(root, (), top, staged=False)]
        self._missing: set[Path] = set()  # on a disk that ignores case, such a path can lead to an unwanted entry
        self._links: dict[tuple[str, ...], str] = {}

    def stage(self) -> None:
        while self._left:
            self._progress(0)
            item = self._left.pop()
            try:
                self._visit(item)
            except FileExistsError:
                name = shown(item.path.name)
                raise ContentInvalid(f"two entries are named {name} on this disk. Save one by itself") from None
        for names, target in self._links.items():
            if not names:
                raise ContentInvalid(
                    f"{self._root} is a link to {shown(target)}, which is not in this content. Name the entry that the"
                    " link points to, or the folder that contains both"
                )
            if leads_out(names[:-1], target, self._links.get):
                raise ContentInvalid(
                    f"{shown('/'.join(names))} is a link to {shown(target)}, which is not in this"
                    " content. Save the other entries by themselves, as CID/NAME, or add the folder with --links follow"
                )

    def _visit(self, item: _Item) -> None:
        kind = kind_of(item.cid, self._get)
        if kind in FOLDERS:
            self._folder(item)
        elif kind == NodeKind.SYMLINK:
            target = self._links[item.names] = os.fsdecode(bytes(read_node(item.cid, self._get(item.cid)).data))
            if not target or "\0" in target:
                raise ContentInvalid(f"the link {shown(item.path.name)} has no valid target. Add the folder again")
            if self._is_new(item) or link_target(item.path) != target:
                self._place(item).symlink_to(target)
        elif self._is_new(item) or not self._is_saved(item):
            place = self._place(item)
            chunks = _chunks(self._walk(item.cid), self._get, self._progress, partial(self._check_room, place.parent))
            self._staging.write(place, chunks, None if item.staged else item.path)

    def _is_new(self, item: _Item) -> bool:
        return item.staged or item.path in self._missing

    def _is_saved(self, item: _Item) -> bool:
        found = status(item.path)
        is_file = found is not None and stat.S_ISREG(found.st_mode)
        return is_file and _same_bytes(self._walk(item.cid), item.path, self._get, self._progress)

    def _place(self, item: _Item) -> Path:
        """Where to create an entry that the target lacks."""
        if item.staged:
            return item.path
        if os.path.lexists(item.path):
            self._check_removable(item.path, "is different")
        return self._staging.part_for(item.path)

    def _folder(self, item: _Item) -> None:
        if len(item.names) == DEEPEST:
            raise ContentInvalid(f"{self._root} has more than {DEEPEST} nested folders. Save one of them by itself")
        wanted = list(entries(item.cid, self._get))
        path, staged = item.path, self._is_new(item) or not is_folder(item.path)
        if staged:
            path = self._place(item)
            self._staging.make_folder(path)
        else:
            self._compare_names(item, {entry.name for entry in wanted})
        self._left += [_Item(entry.cid, (*item.names, entry.name), path / entry.name, staged) for entry in wanted]

    def _compare_names(self, folder: _Item, wanted: set[str]) -> None:
        present = set(os.listdir(folder.path))
        if os.path.ismount(folder.path):
            present -= {"lost+found"} - wanted  # a new ext4 file system counts as empty
        leftovers = set(filter(TEMPORARY.fullmatch, present - wanted))
        for name in sorted(present - wanted - leftovers):
            self._check_removable(folder.path / name, "is not in the content")
            self._staging.delete(folder.path / name)
        may_fill = not folder.names and (leftovers or not present)  # leftovers: a run was killed while it filled
        if wanted - present and not (may_fill or self._replace):
            raise _differs(self._top, folder.path / min(wanted - present), "is missing")
        self._missing |= {folder.path / name for name in wanted - present}
        for name in leftovers:
            remove_leftover(folder.path / name)

    def _check_removable(self, path: Path, why: str) -> None:
        if not self._replace:
            raise _differs(self._top, path, why)
        if is_folder(path) and (mount := next((at for at, _, _ in os.walk(path) if os.path.ismount(at)), None)):
            raise ContentFailed(f"replacing {self._top} would delete the mount point {mount}. Unmount it first")


def _differs(top: Path, path: Path, why: str) -> TargetDiffers:
    detail = "" if path == top else f" ({shown(str(path.relative_to(top)))} {why})"
    problem = f"{top} holds other content{detail}"
    error = TargetDiffers(f"{problem}. Name a new or empty folder, or pass replace=True to replace what is there")
    error.problem = problem
    return error


def kind_of(cid: Cid, get: Get) -> NodeKind:
    """Whether content is a file, a folder or a link."""
    return NodeKind.FILE if cid.codec == RAW else read_node(cid, get(cid)).kind


def entries(folder: Cid, get: Get) -> Iterator[DagLink]:
    """The entries of a folder. Raises `ContentInvalid`."""
    walk = FolderWalk(folder)
    while (wanted := walk.wanted) is not None:
        yield from walk.take(get(wanted))


def _chunks(
    walk: FileWalk | SealedWalk, get: Get, progress: Progress, sized: Callable[[int], object] | None = None
) -> Iterator[Buffer]:
    """The bytes of a file. `sized` receives its size before the first byte."""
    while (wanted := walk.wanted) is not None:
        data = walk.take(get(wanted))
        if sized is not None and walk.size is not None:
            sized(walk.size)
            sized = None
        yield data
        progress(len(data))


def _same_bytes(walk: FileWalk | SealedWalk, path: Path, get: Get, progress: Progress) -> bool:
    if not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size
        return all(walk.size == size and file.read(len(data)) == bytes(data) for data in _chunks(walk, get, progress))


def _check_room(make_room: MakeRoom | None, folder: Path, size: int) -> None:
    free = shutil.disk_usage(folder).free
    if make_room is not None and size >= min(free, LARGE):
        make_room(folder, size)
        free = shutil.disk_usage(folder).free
    if size > free:
        raise ContentFailed(
            f"the file has {size:,} bytes, but the disk of {folder} has only {free:,} bytes free. Make room there"
        )

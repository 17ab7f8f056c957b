"""Hash files and folders on disk into blocks and addresses.

Several threads hash the pieces of a large file, because `hashlib` releases the GIL. Each thread reads into one buffer,
so memory use does not depend on the size of the file.
"""

from __future__ import annotations

import os
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from stat import S_ISREG
from typing import TYPE_CHECKING

from ..errors import ContentFailed, ContentInvalid
from ._cid import RAW, Cid, cid_of
from ._file_dag import CHUNK, FileBuilder, Write, ignore
from ._folder_scan import FolderScan
from ._symlinks import Selection

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from ._dag_pb import DagLink

    Progress = Callable[[int], None]

RUN = 16
"""The number of pieces in one job of a thread. Smaller files are hashed in the calling thread."""
Run = list[tuple[Cid, int]]


def address(path: str | os.PathLike[str], *, hidden: bool = False, threads: int = 2) -> DagLink:
    """Compute the address of a file or folder without storing it. See `add_path`."""
    return add_path(path, hidden=hidden, threads=threads)


def add_path(
    path: str | os.PathLike[str],
    write: Write = ignore,
    *,
    hidden: bool = False,
    threads: int = 2,
    progress: Progress = lambda _: None,
    selection: Selection | None = None,
) -> DagLink:
    """Create the blocks of a file or folder. If `path` itself is a symbolic link, it is followed.

    Args:
        write: Receives each block, children before parents. Several threads call it concurrently.
        hidden: Whether to include entries whose names start with a dot.
        threads: The number of threads that hash a large file.
        progress: Receives the size of each part that was read. It is called in the calling thread.
        selection: Which entries of a folder to add. It overrides `hidden`.

    Raises:
        ContentInvalid: An entry is not a file, folder or link, a name is not valid Unicode, or a followed link is
            broken or part of a cycle.
        ContentFailed: A file changed while it was read.
        OSError: An entry cannot be read.
    """
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(threads, "content-hash")) if threads > 1 else None
        root = Path(path)
        if not root.is_dir():
            return _file(root, write, pool, threads, progress)
        add_file = partial(_file, write=write, pool=pool, threads=threads, progress=progress)
        return add_folder(root, write, hidden, add_file, selection)


def add_folder(
    root: Path, write: Write, hidden: bool, add_file: Callable[[Path], DagLink], selection: Selection | None = None
) -> DagLink:
    """Create the blocks of a folder, and call `add_file` for each file in it. See `add_path`."""
    return FolderScan(write, selection or Selection(hidden=hidden), add_file).run(root)


def _file(path: Path, write: Write, pool: ThreadPoolExecutor | None, threads: int, progress: Progress) -> DagLink:
    found = file_status(path)
    builder = FileBuilder(write)
    pieces = max(-(-found.st_size // CHUNK), 1)
    # Reading at least one byte detects files that report a size of 0, as those in /proc do.
    room = max(min(found.st_size, CHUNK), 1)
    jobs = (partial(_hash, path, range(at, min(at + RUN, pieces)), room, write) for at in range(0, pieces, RUN))
    for run in (job() for job in jobs) if pool is None or pieces <= RUN else _ahead(pool, 2 * threads, jobs):
        if builder.size % CHUNK:
            break  # The file has shrunk.
        for cid, size in run:
            builder.add_leaf(cid, size)
        progress(sum(size for _, size in run))
    check_unchanged(path, found, builder.size)
    return builder.finish()


def file_status(path: Path) -> os.stat_result:
    """Return the status that `check_unchanged` compares. Raises `ContentInvalid` if this is not a regular file."""
    found = path.stat()
    if not S_ISREG(found.st_mode):
        raise ContentInvalid(
            f"{path} is neither a file, folder nor link. Move it elsewhere, or start its name with a dot"
        )
    return found


def check_unchanged(path: Path, before: os.stat_result, size: int) -> None:
    """Raises `ContentFailed` if a file changed while `size` bytes of it were read."""
    after = path.stat()
    if (size, after.st_mtime_ns, after.st_ino) != (before.st_size, before.st_mtime_ns, before.st_ino):
        raise ContentFailed(f"{path} changed while it was read. Add it again once nothing writes to it")


def _ahead(pool: ThreadPoolExecutor, most: int, jobs: Iterator[Callable[[], Run]]) -> Iterator[Run]:
    """Run jobs in the pool, at most `most` at a time, and yield their results in order."""
    waiting: deque[Future[Run]] = deque()
    for job in jobs:
        waiting.append(pool.submit(job))
        if len(waiting) >= most:
            yield waiting.popleft().result()
    while waiting:
        yield waiting.popleft().result()


def _hash(path: Path, pieces: range, room: int, write: Write) -> Run:
    """Hash and write a range of pieces of at most `room` bytes each. Stop early if the file has shrunk."""
    buffer = memoryview(bytearray(room))
    run: Run = []
    with path.open("rb", buffering=0) as file:
        file.seek(pieces.start * CHUNK)
        for _ in pieces:
            size = 0
            while size < room and (got := file.readinto(buffer[size:])):
                size += got
            if not size:
                break
            cid = cid_of(RAW, buffer[:size])
            write(cid, buffer[:size])
            run.append((cid, size))
    return run

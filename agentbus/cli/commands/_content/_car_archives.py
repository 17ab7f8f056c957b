"""``agentbus content import`` and ``export``: read and write CAR files, the archive format of IPFS."""

from __future__ import annotations

import sys
from argparse import Namespace
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import IO

from agentbus._text._terminal_escaping import listed_name
from agentbus.content._access_checks import check_access
from agentbus.content._add import Addition, blocks, keep, name_of
from agentbus.content._car import frame, read_car, write_header
from agentbus.content._cid import Cid
from agentbus.content._save_to_disk import check_target, save_stream
from agentbus.content.store import BlockStore, Tree
from agentbus.errors import ContentInvalid

from ..._error_output import UsageError
from ..._output import line, record
from ._add import look_after_copies, terms
from ._local_store import Get, held, is_stdout, opened, reader, warn, writing
from ._progress import ProgressLine

STD = "-"


def read(arguments: Namespace) -> int:
    """Add the content of a CAR file, and print the address of each root."""
    named = arguments.file != STD
    name = name_of(Path(arguments.file)).removesuffix(".car") if named else ""
    made = terms(arguments, name)
    with Path(arguments.file).open("rb") if named else sys.stdin.buffer as file, opened() as store:
        roots = _read(store, made, file)
        for root in roots:
            check_access(store, root, made, warn)
            if arguments.json:
                record({"cid": str(root), "file": arguments.file})
            else:
                line(str(root))
    look_after_copies(arguments, [str(root) for root in roots])
    return 0


def _read(store: BlockStore, made: Tree, file: IO[bytes]) -> list[Cid]:
    """Add all blocks, and then each root whose blocks are all in the file.

    Blocks that are already in the store do not count. Otherwise the file's author could probe for them, or publish
    them.
    """
    roots, found = read_car(file)
    if not roots:
        raise ContentInvalid("the CAR file names no content. Export it again with a root address")
    seen: set[bytes] = set()
    with Addition(store, made) as all_blocks, ProgressLine("reading") as progress:
        for cid, data in found:
            all_blocks.write(cid, data)
            seen.add(cid.digest)
            progress.more(len(data))
        store.commit()
        for root in roots:
            keep(store, replace(made, root=root), lambda cid: cid.digest in seen)
    return list(dict.fromkeys(roots))


def write(arguments: Namespace) -> int:
    """Write content to a CAR file."""
    if is_stdout(arguments.output) and sys.stdout.isatty():
        raise UsageError("a CAR file is not for a terminal. Give a file with -o, or redirect the output")
    with held(arguments) as (store, root):
        if is_stdout(arguments.output):
            with ProgressLine("writing") as progress:
                sys.stdout.buffer.writelines(_archive(root, reader(store), progress.more))
            sys.stdout.buffer.flush()
            return 0
        path = Path(arguments.output or f"{root}.car")
        check_target(path, store.folder)
        with writing(path) as written:
            save_stream(_archive(root, reader(store), written), path, partial(written, 0))
    if arguments.json:
        record({"cid": str(root), "path": str(path)})
    else:
        line(listed_name(str(path)))
    return 0


def _archive(root: Cid, get: Get, written: Callable[[int], None]) -> Iterator[bytes]:
    yield write_header([root])
    for cid in blocks(root, get, versions=True):
        data = get(cid)
        yield frame(cid, data)
        written(len(data))

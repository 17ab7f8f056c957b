"""Open the user's content store, and fetch missing content through a temporary node."""

from __future__ import annotations

import threading
from argparse import Namespace
from collections.abc import Callable, Coroutine, Generator, Mapping
from contextlib import contextmanager, suppress
from itertools import chain, islice
from pathlib import Path
from typing import Any

from agentbus._concurrency._interrupts import run_async
from agentbus._support._state_folders import content_folder
from agentbus._text._terminal_escaping import shell_word
from agentbus.agents._agent import Agent
from agentbus.content._add import blocks
from agentbus.content._cid import Cid, parse_path
from agentbus.content._folder_dag import read_folder
from agentbus.content._public_api import Content
from agentbus.content._save_to_disk import stoppable
from agentbus.content._store_location_and_limit import content_limit
from agentbus.content.store import BlockStore
from agentbus.errors import AgentBusError, ContentFailed, ContentNotFound
from agentbus.observability._log_setup import configure as configure_logs

from ..._broker_connection import CommandNode
from ..._common_options import REALM
from ..._output import note
from ._progress import ProgressLine

AT_ONCE = 1024
"""The number of blocks in one lookup."""
Get = Callable[[Cid], bytes]
"""Returns a block."""


class Missing(ContentNotFound):
    """A block is not in the local store, but other nodes may have it."""


def warn(text: str) -> None:
    """Print a warning to standard error."""
    note(f"warning: {text}")


@contextmanager
def opened(*, quiet: bool = False) -> Generator[BlockStore]:
    """Open the store for the duration of the block. Print its warnings unless `quiet` is set."""
    folder = content_folder()
    store = BlockStore(folder, limit=content_limit(folder))
    try:
        for text in () if quiet else store.warnings():
            warn(text)
        yield store
    finally:
        store.close()


def reader(store: BlockStore, missing: type[ContentNotFound] = ContentNotFound) -> Get:
    """Return a function that reads blocks from the store, and raises `missing` for an absent block."""

    def get(cid: Cid) -> bytes:
        block = store.get(cid)
        if block is None:
            raise missing(
                f"block {cid} was removed, or damaged on the disk: add the content again, or run `agentbus content"
                " verify --repair`"
            )
        return block

    return get


def resolved(store: BlockStore, address: str) -> Cid:
    """Resolve an address, which may end with a path inside a folder.

    Raises:
        ContentInvalid: the address is malformed.
        Missing: a folder on the path is not in the store.
        ContentNotFound: a folder has no such entry.
    """
    root, names = parse_path(address)
    for name in names:
        entry = next(read_folder(root, reader(store, Missing), name), None)
        if entry is None:
            raise ContentNotFound(
                f"{root} has no entry {shell_word(name)}: `agentbus content ls {root}` shows what it has"
            )
        root = entry.cid
    return root


def is_whole(store: BlockStore, root: Cid, realm: str | None) -> bool:
    """Return whether the store has all blocks of the content, on its own or as part of other content."""
    trees = chain(store.trees(root=root), store.readable(root, realm or REALM))
    if not any(tree.complete for tree in trees):
        return False
    found = blocks(root, reader(store, Missing))
    try:
        while some := list(islice(found, AT_ONCE)):
            if not all(store.has(some)):
                return False
    except Missing:
        return False
    return True


def brought(arguments: Namespace) -> Cid:
    """Resolve ``arguments.address``, and fetch the content unless the store has all of it.

    Raises the errors of `resolved` and `Content.fetch`.
    """
    with opened(quiet=True) as store, suppress(Missing):
        root = resolved(store, arguments.address)
        top, _ = parse_path(arguments.address)
        if any(is_whole(store, cid, arguments.realm) for cid in dict.fromkeys((root, top))):
            return root

    async def fetch(content: Content) -> str:
        with ProgressLine("fetching") as progress:
            return await content.fetch(arguments.address, progress=progress)

    return Cid.parse(with_node(arguments, fetch))


@contextmanager
def held(arguments: Namespace) -> Generator[tuple[BlockStore, Cid]]:
    """Yield the store and the fetched content, which is protected from garbage collection during the block.

    The address keeps the CID version that the user or the parent folder used.
    """
    top, _ = parse_path(arguments.address)
    with opened() as store, store.reading(top):
        root = brought(arguments)
        with suppress(Missing):
            root = resolved(store, arguments.address)
        with store.reading(root):
            yield store, root


def is_stdout(output: str | None) -> bool:
    """Return whether ``-o`` names standard output, as ``-`` or as a path such as ``/dev/stdout``."""
    return output in {"-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"}


@contextmanager
def writing(path: Path) -> Generator[Callable[[int], None]]:
    """Yield a function that counts written bytes, shows the progress, and raises an exception after SIGTERM.

    Errors name the target path instead of the temporary file next to it.
    """
    try:
        with stoppable(path, threading.Event()) as check, ProgressLine(f"writing {path.name}") as progress:

            def written(size: int) -> None:
                check(size)
                progress.more(size)

            yield written
    except AgentBusError:  # Some agentbus errors are also an OSError.
        raise
    except OSError as error:
        raise ContentFailed(f"can't write {path} ({error.strerror}): name another path with -o") from error


def with_node[T](
    arguments: Namespace, work: Callable[[Content], Coroutine[Any, Any, T]], agents: Mapping[str, Agent] | None = None
) -> T:
    """Start a temporary node, and run `work` with its content service."""

    async def run() -> T:
        link = {"realm": arguments.realm, "identity": arguments.identity}
        async with CommandNode(arguments.url, agents=agents or {}, **link) as node:
            try:
                return await work(node.content)
            except ContentNotFound as error:
                raise ContentNotFound(
                    f"{error}. Another store can provide it only while it runs a node in realm "
                    f"{node.subjects.realm!r}, or `agentbus content serve --members`"
                ) from None

    configure_logs("error")
    return run_async(run())

"""``agentbus content add``: add files and folders to the store, or only compute their addresses.

With ``--group``, the group's keeper must be running, because the command joins the group as a temporary agent to get
its key. That agent takes the first agent name that the identity file permits, with a random string in place of a ``*``.
Skipped files are reported on standard error.
"""

from __future__ import annotations

import asyncio
import secrets
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import IO

from agentbus._support._state_folders import content_folder
from agentbus.content._access_checks import check_access
from agentbus.content._add import Addition, add, address, name_of
from agentbus.content._cid import Cid, parse_path
from agentbus.content._group_key_handling import Hosted
from agentbus.content._node_backend import check_readers
from agentbus.content._provenance_signing import attester_of, folders_of, origin_of
from agentbus.content._public_api import Content
from agentbus.content._symlinks import Selection
from agentbus.content.store import BlockStore, Tree
from agentbus.errors import ContentNotFound

from ..._error_output import UsageError
from ..._output import line, note, record
from ._local_store import Missing, opened, resolved, warn, with_node
from ._progress import ProgressLine

STDIN = "-"
NODE = "shell"
"""The node name in a provenance statement if the command has no identity."""


def add_all(arguments: Namespace) -> int:
    """Add each path, and print its address once it is on disk."""
    sources = [sys.stdin.buffer if path == STDIN else Path(path) for path in arguments.paths]
    for source in sources:
        if isinstance(source, Path):
            source.stat()  # Fail before anything is added.
    if arguments.only_hash:
        if arguments.group:
            raise UsageError(
                "--only-hash cannot be combined with --group, because encrypted content gets a new address each time"
            )
        for path, source in zip(arguments.paths, sources, strict=True):
            with _selection(arguments) as selection, ProgressLine("reading") as progress:
                cid = address(source, selection, progress)
            _tell(arguments, path, str(cid))
        return 0
    for each in arguments.made_from:
        parse_path(each)
    hosted = _member(arguments)
    added: list[str] = []
    with opened() as store:
        inputs = [_input(store, each) for each in arguments.made_from]
        state = partial(_origin, arguments, store, inputs) if inputs else None
        for path, source in zip(arguments.paths, sources, strict=True):
            added.append(_add(store, arguments, source, hosted, state))
            _tell(arguments, path, added[-1])
    look_after_copies(arguments, added)
    return 0


def terms(arguments: Namespace, name: str) -> Tree:
    """Build the access and replication settings from the options. Raises `UsageError`."""
    readers = check_readers(name for word in arguments.readers for name in word.split(",") if name)
    if readers and arguments.identity is None:
        raise UsageError("--readers needs a realm with identities, where names are verified. Add --identity FILE")
    if readers and arguments.public:
        raise UsageError("--public lets everybody read the content. Leave out either --readers or --public")
    if arguments.wait and arguments.replicas < 2:
        raise UsageError("--wait waits for copies on other stores. Set their number with --replicas")
    return Tree(
        realm=arguments.realm,
        readers=readers,
        public=arguments.public,
        pinned=True,
        replicas=arguments.replicas,
        name=name,
        added_us=time.time_ns() // 1000,
    )


def look_after_copies(arguments: Namespace, cids: Sequence[str]) -> None:
    """Wait for the replicas of the added content, or explain how they will be made."""
    wanted = arguments.replicas
    if wanted < 2:
        return
    if not arguments.wait:
        note(
            f"1 of {wanted} stores has it. Running nodes make the copies. Use --wait TIME to run a node and wait "
            "for them"
        )
        return

    async def wait(content: Content) -> None:
        with ProgressLine("copying", f"of {wanted} stores have it") as progress:
            waits = (content.wait_for_replicas(cid, timeout_s=arguments.wait, progress=progress) for cid in cids)
            await asyncio.gather(*waits)

    with_node(arguments, wait)


def _member(arguments: Namespace) -> Hosted | None:
    """Return the group member that encrypts the content, once it has received the group's key."""
    if not (arguments.group or arguments.keeper):
        return None
    if arguments.identity is None or not (arguments.group and arguments.keeper):
        raise UsageError(
            "to encrypt for a group, give --group NAME, the keeper's public key as --keeper KEY, and a "
            "member's identity as --identity FILE"
        )
    from agentbus.security.sealing import GroupMember

    held = arguments.identity.credentials
    member = GroupMember(arguments.group, held.pair, arguments.keeper)
    may_host = next(iter(held.enrolled.names), held.enrolled.node)
    name = may_host.replace("*", f"group-member-{secrets.token_hex(4)}")
    with_node(arguments, lambda _: member.ready(), {name: member})
    return lambda: (member,)


def _input(store: BlockStore, address: str) -> Cid:
    """Resolve the address of an input, which may be a path inside a folder."""
    try:
        return resolved(store, address)
    except Missing:
        folder, _ = parse_path(address)
        raise ContentNotFound(
            f"--made-from {address}: this store lacks the folder. Name the input by its own address, which `agentbus"
            f" content ls {folder}` shows"
        ) from None


def _origin(arguments: Namespace, store: BlockStore, inputs: Sequence[Cid], root: Cid) -> bytes:
    identity = arguments.identity
    return origin_of(
        root,
        inputs,
        node=NODE if identity is None else identity.node,
        realm=arguments.realm,
        made_us=time.time_ns() // 1000,
        attester=None if identity is None else attester_of(identity.guard),
        get=store.get,
        folders=folders_of(arguments.made_from),
    )


def _add(
    store: BlockStore,
    arguments: Namespace,
    source: Path | IO[bytes],
    hosted: Hosted | None,
    state: Callable[[Cid], bytes] | None,
) -> str:
    name = name_of(source) if isinstance(source, Path) else ""
    made = replace(terms(arguments, name), group=arguments.group or "")
    with _selection(arguments) as selection, ProgressLine(f"adding {name}".rstrip()) as progress:
        root = add(Addition(store, made, hosted, state), source, progress, selection=selection)
    check_access(store, root, made, warn)
    return str(root)


@contextmanager
def _selection(arguments: Namespace) -> Generator[Selection]:
    """Yield the file selection. Print its warnings afterwards, so that they do not disturb the progress line."""
    warnings: list[str] = []
    yield Selection(hidden=arguments.hidden, links=arguments.links, warn=warnings.append, store=content_folder())
    for text in warnings:
        warn(text)


def _tell(arguments: Namespace, path: str, cid: str) -> None:
    if arguments.json:
        record({"cid": cid, "path": path})
    else:
        line(cid)

"""Which inputs share data with an artifact, because one of the two is a folder that contains the other.

If a file is bad, so is everything that was made from a folder with that file. If a folder is bad, so is everything that
was made from one of its files. Neither says anything about the other files of the folder.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from ...errors import ContentInvalid
from .._cid import RAW, Cid
from .._dag import Kind, read_node
from .._folder_dag import FolderWalk
from ._signed_statements import Claim

Get = Callable[[Cid], bytes | None]
"""Returns a block, or None if the store lacks it."""


class Containment:
    """Finds related inputs through the folders that the store has.

    Args:
        asked: the artifact whose results are wanted.
        folders: folders that are known to contain it.
        claims: all statements.
    """

    def __init__(self, asked: Cid, folders: Iterable[Cid], claims: Sequence[Claim], get: Get) -> None:
        self._get = get
        self._inputs = dict.fromkeys(each for claim in claims for each in claim.origin.made_from)
        self._containers = {asked: list(folders)}
        artifacts = {asked, *(claim.origin.cid for claim in claims)}
        for folder in self._inputs:
            for part in self._parts(folder):
                if part in artifacts:
                    self._containers.setdefault(part, []).append(folder)

    def related(self, artifact: Cid) -> Iterator[Cid]:
        """The inputs that contain the artifact, and the inputs that the artifact contains."""
        yield from self._containers.get(artifact, ())
        yield from (part for part in self._parts(artifact) if part in self._inputs)

    def _parts(self, top: Cid) -> Iterator[Cid]:
        """The files and folders at any depth below a folder."""
        left, seen = [top], {top}
        while left:
            for cid in self._entries(left.pop()):
                if cid not in seen:
                    seen.add(cid)
                    left.append(cid)
                    yield cid

    def _entries(self, cid: Cid) -> Iterator[Cid]:
        block = None if cid.codec == RAW else self._get(cid)
        try:
            if block is None or read_node(cid, block).kind not in {Kind.FOLDER, Kind.SHARD}:
                return
            walk = FolderWalk(cid, windows=False)
            while block is not None:
                yield from (link.cid for link in walk.take(block))
                block = None if walk.wanted is None else self._get(walk.wanted)
        except ContentInvalid:  # a statement can name any block as an input
            return

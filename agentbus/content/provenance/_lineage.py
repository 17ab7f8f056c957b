"""Trace the sources of an artifact, and everything that was made from it. This module does no I/O.

Statements are untrusted and can form cycles. Each statement is therefore followed once, without recursion.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ...errors import ContentInvalid
from .._cid import RAW, Cid
from .._dag_pb import NodeKind, read_node
from .._folder_dag import FolderWalk
from ._signed_statements import OriginClaim

Get = Callable[[Cid], bytes | None]
"""Returns a block, or None if the store lacks it."""


MAX_STEPS = 100_000
"""The maximum number of statements that are followed to find an artifact's sources."""


class LineageStep(NamedTuple):
    """An artifact with one statement about it. An artifact with several statements has several steps.

    Attributes:
        cid: The address of the artifact.
        claim: The statement, or None if the artifact has none.
    """

    cid: Cid
    claim: OriginClaim | None


@dataclass(frozen=True, slots=True)
class Lineage:
    """An artifact with all of its sources, or with all of its results.

    Attributes:
        steps: The steps, nearest first.
        starts: The number of leading steps that are about the queried artifact itself.
        whole: Whether no step was omitted.
    """

    steps: Sequence[LineageStep]
    starts: int
    whole: bool
    _linked: Mapping[Cid, Sequence[int]]
    _to_sources: bool

    def after(self, place: int) -> Iterator[int]:
        """Yield the indexes of the steps that directly follow the step at index `place`."""
        cid, claim = self.steps[place]
        inputs = () if claim is None else dict.fromkeys(_inputs(claim))
        for each in inputs if self._to_sources else (cid,):
            yield from self._linked.get(each, ())


def _inputs(claim: OriginClaim) -> tuple[Cid, ...]:
    """The folder of an input counts as a source, because statements are about the folder and not about its files."""
    return *claim.origin.made_from, *claim.origin.folders


def sources(cid: Cid, origin_of: Callable[[Cid], Iterable[OriginClaim]], *, limit: int = MAX_STEPS) -> Lineage:
    """Find everything that an artifact was made from.

    Args:
        origin_of: Returns all statements about an artifact. Statements about other artifacts are ignored.
        limit: The maximum number of statements to follow.
    """
    steps: list[LineageStep] = []
    about: dict[Cid, range] = {}

    def look_up(wanted: Cid) -> None:
        if wanted not in about:
            start = len(steps)
            claims = [claim for claim in dict.fromkeys(origin_of(wanted)) if claim.origin.cid == wanted]
            steps.extend(LineageStep(wanted, claim) for claim in claims or (None,))
            about[wanted] = range(start, len(steps))

    look_up(cid)
    starts = len(steps)
    for _, claim in steps:  # The list grows during the loop.
        for each in () if claim is None else _inputs(claim):
            if len(steps) >= limit and each not in about:
                return Lineage(steps, starts, False, about, True)
            look_up(each)
    return Lineage(steps, starts, True, about, True)


def made_from(
    cid: Cid, statements: Iterable[OriginClaim], related: Callable[[Cid], Iterable[Cid]] = lambda _: ()
) -> Lineage:
    """Find everything that was made from an artifact, according to these statements. There is no limit.

    Args:
        cid: the artifact, for example an input that has turned out to be bad.
        statements: all that are known, about any artifact.
        related: the inputs that count as a use of an artifact, such as the folders that contain it.
    """
    uses: dict[Cid, list[OriginClaim]] = {}
    uses_part: dict[Cid, list[OriginClaim]] = {}
    steps: list[LineageStep] = []
    for claim in dict.fromkeys(statements):
        for each in dict.fromkeys(claim.origin.made_from):
            uses.setdefault(each, []).append(claim)
        for each in claim.origin.folders:
            uses_part.setdefault(each, []).append(claim)
        if claim.origin.cid == cid:
            steps.append(LineageStep(cid, claim))
    steps = steps or [LineageStep(cid, None)]
    starts = len(steps)
    places = {id(claim): place for place, (_, claim) in enumerate(steps)}
    linked: dict[Cid, list[int]] = {}
    for made, _ in steps:  # The list grows during the loop.
        if made in linked:
            continue
        linked[made] = []
        found = {id(claim): claim for claim in (*uses.get(made, ()), *uses_part.get(made, ()))}
        for each in related(made):  # a folder that was made from one of its own files is not its own result
            found |= {id(claim): claim for claim in uses.get(each, ()) if claim.origin.cid != made}
        for claim in found.values():
            if id(claim) not in places:
                places[id(claim)] = len(steps)
                steps.append(LineageStep(claim.origin.cid, claim))
            linked[made].append(places[id(claim)])
    return Lineage(steps, starts, True, linked, False)


class Containment:
    """Finds inputs that share data with an artifact because one of the two is a folder that contains the other.

    If a file is bad, so is everything that was made from a folder with that file. If a folder is bad, so is everything
    that was made from one of its files. Neither case affects the other files of the folder.

    Args:
        asked: the artifact whose results are wanted.
        folders: folders that are known to contain it.
        claims: all statements.
    """

    def __init__(self, asked: Cid, folders: Iterable[Cid], claims: Sequence[OriginClaim], get: Get) -> None:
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
            if block is None or read_node(cid, block).kind not in {NodeKind.FOLDER, NodeKind.SHARD}:
                return
            walk = FolderWalk(cid, windows=False)
            while block is not None:
                yield from (link.cid for link in walk.take(block))
                block = None if walk.wanted is None else self._get(walk.wanted)
        except ContentInvalid:  # a statement can name any block as an input
            return

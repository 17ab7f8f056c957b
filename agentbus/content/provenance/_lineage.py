"""What an artifact was made from, and what was made from it, through all steps. Pure.

Anybody may claim anything, also that two artifacts were made from each other. So each statement is followed once, and
nothing here is recursive.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ...errors import ContentInvalid
from .._cid import RAW, Cid
from .._dag import NodeKind, read_node
from .._folder_dag import FolderWalk
from ._signed_statements import OriginClaim

Get = Callable[[Cid], bytes | None]
"""Returns a block, or None if the store lacks it."""


MAX_STEPS = 100_000
"""Statements that are followed to an artifact's sources."""


class LineageStep(NamedTuple):
    """An artifact as one statement tells of it; as often as there are statements.

    Attributes:
        cid: the artifact.
        claim: the statement; None: there is none.
    """

    cid: Cid
    claim: OriginClaim | None


@dataclass(frozen=True, slots=True)
class Lineage:
    """An artifact and all that it is linked to, in one direction.

    Attributes:
        steps: the nearest first. The first ones, `starts`, are about the artifact that was asked about.
        starts: how many these are.
        whole: nothing was left out.
    """

    steps: Sequence[LineageStep]
    starts: int
    whole: bool
    _linked: Mapping[Cid, Sequence[int]]
    _to_sources: bool

    def after(self, place: int) -> Iterator[int]:
        """The places in `steps` of those that are one step further than the one at `place`."""
        cid, claim = self.steps[place]
        inputs = () if claim is None else dict.fromkeys(_inputs(claim))
        for each in inputs if self._to_sources else (cid,):
            yield from self._linked.get(each, ())


def _inputs(claim: OriginClaim) -> tuple[Cid, ...]:
    """The folder of an input counts as a source, because statements are about the folder and not about its files."""
    return *claim.origin.made_from, *claim.origin.folders


def sources(cid: Cid, origin_of: Callable[[Cid], Iterable[OriginClaim]], *, limit: int = MAX_STEPS) -> Lineage:
    """Everything that an artifact was made from.

    Args:
        cid: the artifact.
        origin_of: the statements about an artifact, of all creators. Those about another are passed over.
        limit: statements to follow at most.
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
    for _, claim in steps:  # which grows meanwhile
        for each in () if claim is None else _inputs(claim):
            if len(steps) >= limit and each not in about:
                return Lineage(steps, starts, False, about, True)
            look_up(each)
    return Lineage(steps, starts, True, about, True)


def made_from(
    cid: Cid, statements: Iterable[OriginClaim], related: Callable[[Cid], Iterable[Cid]] = lambda _: ()
) -> Lineage:
    """Everything that was made from an artifact, by these statements. None is left out.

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
    for made, _ in steps:  # which grows meanwhile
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
    """Finds related inputs through the folders that the store has.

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

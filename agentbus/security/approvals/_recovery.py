"""Finds calls again that were asked about before a restart, with what people have answered.

An answer that came while nobody waited is kept, and counts for one call: who uses it removes it first, by compare and
set. It is verified again then, as the storage is not trusted.

A process that starts again may have another node name. So a desk also asks what that of another node has asked, once
no desk answers there any more. Of several desks that see this, one gets the question, by compare and set.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from hashlib import sha256

from ...agents._context import Context
from ...approvals import Question
from ...errors import AgentBusError, Conflict, said
from ...storage import Bucket
from ...transports._stream_specs import default
from ._codec import AnswerRequest, KeptCall, WaitingReply, WaitingRequest, call_of, decode_kept, encode_kept
from ._machine import PendingApprovals
from ._model import Answered, Asked, Call, Decided
from ._requests import facts, is_about

BUCKET = "checkpoints"
BUCKET_BYTES = default(256 << 20)
PLACE = "calls"
"""The token between the desk's name and the call's digest."""
TIMEOUT_S = 5.0
ANSWER_S = 2.0
"""Seconds in which a desk must say that it is there."""
NONE = "-"
"""The number of no call."""
Read = Callable[[AnswerRequest, Context], Answered]
"""Verifies an answer. Raises `Unauthorized`."""


class ApprovalStore:
    """The kept calls of one desk.

    Args:
        ctx: the desk's.
        keep_s: seconds after which a call is forgotten.

    Attributes:
        places: the keys of the calls that wait at the desk now, by their number.
        lock: held while a kept call is asked about or decided.
    """

    def __init__(self, ctx: Context, keep_s: float) -> None:
        self.places: dict[str, str] = {}
        self.lock = asyncio.Lock()
        self._ctx = ctx
        self._keep_s = int(keep_s)
        self._taken: set[str] = set()
        self._bucket: Bucket | None = None

    def reserve(self, call: str) -> str:
        """A key for a call. Of equal calls that wait at the same time, each has its own, until `release`."""
        digest, number = sha256(call.encode("utf-8", "replace")).hexdigest()[:40], 0
        while (place := f"{self._ctx.me}.{PLACE}.{digest}.{number}") in self._taken:
            number += 1
        self._taken.add(place)
        return place

    def release(self, place: str) -> None:
        """Its requester waits no longer."""
        self._taken.discard(place)

    async def find(self, place: str) -> tuple[KeptCall, int] | None:
        """What is kept under a key, and its revision."""
        try:
            entry = await (await self._opened()).get(place)
        except AgentBusError as error:
            self._warn(error)
            return None
        kept = decode_kept(entry.value) if entry is not None else None
        return (kept, entry.revision) if entry is not None and kept is not None else None

    async def take(self, place: str, revision: int) -> bool:
        """Removes a call, and returns whether it was still there: of several who take it, one gets True."""
        try:
            await (await self._opened()).delete(place, revision=revision)
        except Conflict:
            return False
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def keep(self, place: str, kept: KeptCall) -> None:
        """Writes a call. Raises `StorageFailed`, `StorageFull`, `Unauthorized`."""
        await (await self._opened()).put(place, kept.SerializeToString(), ttl_s=self._keep_s)

    async def try_to_keep(self, place: str, kept: KeptCall) -> bool:
        """Writes a call, if the storage lets it: else it is forgotten when its desk stops."""
        try:
            await self.keep(place, kept)
        except AgentBusError as error:
            self._warn(error)
            return False
        return True

    async def remove(self, place: str) -> None:
        """Forgets a call. Raises as `keep`."""
        await (await self._opened()).delete(place)

    async def claim(self, place: str, kept: KeptCall, revision: int) -> bool:
        """Writes a call that another desk has kept, and returns whether nobody did so before. Raises as `keep`."""
        try:
            await (await self._opened()).update(place, kept.SerializeToString(), revision=revision, ttl_s=self._keep_s)
        except Conflict:
            return False
        return True

    async def all(self) -> list[tuple[str, KeptCall, int]]:
        """All kept calls, of other nodes too, and their revisions. Raises `StorageFailed` where the realm has kept
        nothing yet."""
        bucket = Bucket(self._ctx.transport, f"{self._ctx.realm}_{BUCKET}", timeout_s=TIMEOUT_S, new_id=str)
        entries = await bucket.entries(f"{self._ctx.me}.{PLACE}.>")
        return [
            (entry.key, kept, entry.revision) for entry in entries if (kept := decode_kept(entry.value)) is not None
        ]

    async def _opened(self) -> Bucket:
        if self._bucket is None:
            ctx = self._ctx
            self._bucket = await Bucket.open(
                ctx.transport, BUCKET, realm=ctx.realm, max_bytes=BUCKET_BYTES, timeout_s=TIMEOUT_S
            )
        return self._bucket

    def _warn(self, error: AgentBusError) -> None:
        self._ctx.log.warning(
            "the storage does not keep a question: it is forgotten if this node stops",
            error=f"{type(error).__name__}: {said(error)}",
        )


class ApprovalRecovery:
    """The calls of one desk that are kept.

    Args:
        ctx: the desk's.
        docket: the calls that wait at the desk.
        proofs: of these, by their number: the answers of those who have agreed.
        read: verifies an answer.
        shelf: where calls are kept.
    """

    def __init__(
        self,
        ctx: Context,
        docket: PendingApprovals,
        proofs: dict[str, list[AnswerRequest]],
        read: Read,
        shelf: ApprovalStore,
    ) -> None:
        self.shelf = shelf
        self._ctx = ctx
        self._docket = docket
        self._proofs = proofs
        self._read = read

    async def find(self, place: str, question: Question) -> Decided | str | None:
        """What people have decided of this call, which counts for no other then; or its number, if they are still
        asked; None if it is new."""
        found = await self.shelf.find(place)
        if found is None:
            return None
        kept, revision = found
        call = self._call(kept)
        if not is_about(call, question):
            return None
        decided = self._replay(PendingApprovals(), replace(call, until_s=float("inf")), kept.answers)
        if decided is not None:
            return decided if await self.shelf.take(place, revision) else None
        if kept.node != self._ctx.node and kept.node not in await self._desks():
            await self._claim(place, kept, revision)
        return call.about.id if self._restored(place, kept) else None

    async def restore(self) -> None:
        """Asks people again what this node asked them before it stopped, and other nodes that are gone."""
        try:
            found = [each for each in await self.shelf.all() if self._is_open(each[1])]
            others = {kept.node for _, kept, _ in found} - {self._ctx.node}
            gone = others - await self._desks() if others else others
            async with self.shelf.lock:
                for place, kept, revision in found:
                    if kept.node in gone:
                        await self._claim(place, kept, revision)
                    self._restored(place, kept)
        except AgentBusError:  # nothing was ever kept, or the storage is away: the next time will do
            return

    async def keep(self, place: str, id: str) -> None:  # noqa: A002
        """Keeps a call that waits, if the storage lets it."""
        call = self._docket.get(id)
        if call is not None:
            self.shelf.places[id] = place
            if not await self.shelf.try_to_keep(place, self._encoded(call, self._proofs.get(id, ()))):
                self.shelf.places.pop(id, None)

    async def decide(self, call: Call, answers: Sequence[AnswerRequest], *, waited: bool) -> None:
        """People have decided. If nobody waits, their answers are kept. Raises `StorageFailed`."""
        place = self.shelf.places.pop(call.about.id, None)
        if place is None:
            return
        if waited:
            await self.shelf.remove(place)
        else:
            await self.shelf.keep(place, self._encoded(call, answers))

    # -- inside ----------------------------------------------------------------------------------------------------

    def _is_open(self, kept: KeptCall) -> bool:
        """Whether people may still answer, and have not decided."""
        call = self._call(kept)
        if call.until_s <= self._ctx.now() or self._docket.get(call.about.id) is not None:
            return False
        return self._replay(PendingApprovals(), call, kept.answers) is None

    async def _desks(self) -> set[str]:
        """The nodes whose desks answer."""
        replies = await self._ctx.gather(WaitingRequest(id=NONE), WaitingReply, timeout_s=ANSWER_S)
        return {reply.message.node for reply in replies}

    async def _claim(self, place: str, kept: KeptCall, revision: int) -> None:
        """Makes the question of a node that is gone one of this node's, unless another desk was first."""
        ours = KeptCall()
        ours.CopyFrom(kept)
        ours.node = self._ctx.node
        if await self.shelf.claim(place, ours, revision):
            self._ctx.log.info("a question goes on here", **facts(self._call(ours)), before=kept.node)
            kept.node = ours.node

    def _restored(self, place: str, kept: KeptCall) -> bool:
        """Whether the call waits at this desk, now or already."""
        call = self._call(kept)
        id = call.about.id  # noqa: A001
        if self._docket.get(id) is not None:
            return True
        if kept.node != self._ctx.node or call.until_s <= self._ctx.now():
            return False
        self._replay(self._docket, call, kept.answers)
        if self._docket.get(id) is None:  # it was decided, or too many wait
            return False
        self._proofs[id] = list(kept.answers)
        self.shelf.places[id] = place
        return True

    def _replay(self, docket: PendingApprovals, call: Call, answers: Sequence[AnswerRequest]) -> Decided | None:
        """Asks a docket, and gives it the answers that still count."""
        now = self._ctx.now()
        effects = docket.handle(Asked(call), now)
        for request in answers if not effects else ():
            try:
                effects += docket.handle(_moved(self._read(request, self._ctx), call.about.node), now)
            except AgentBusError:  # this person may not approve it any more
                continue
        return next((effect for effect in effects if isinstance(effect, Decided)), None)

    def _call(self, kept: KeptCall) -> Call:
        return call_of(kept, self._ctx.realm, self._ctx.now(), int(self._ctx.clock() * 1e6))

    def _encoded(self, call: Call, answers: Sequence[AnswerRequest]) -> KeptCall:
        return encode_kept(call, answers, self._ctx.now(), int(self._ctx.clock() * 1e6))


def _moved(answered: Answered, node: str) -> Answered:
    """The answer as one to the desk that has the call now: it was signed for the one that had it then."""
    return replace(answered, answer=replace(answered.answer, about=replace(answered.answer.about, node=node)))

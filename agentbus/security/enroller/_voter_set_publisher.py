"""Publish the realm's voter sets to a stream that holds only the newest set.

A set is stored by compare-and-set against the last set that this enroller stored or saw, and nobody receives a set
before it is stored. An enroller that finds another enroller's set has been replaced, and stops issuing sets. A set
with a lower number than its own comes from a backup from which the broker was restored, and is overwritten.

A set's id is its hash, and a set that was not acknowledged is replaced by the next one. The enroller therefore
recognizes its own late writes by their content, which a confirmed read returns.

Data without an enroller's signature is overwritten. A client can cause such data to be stored by using the stream's
subject as the reply subject of a JetStream request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from hashlib import sha256

from ...agents._handler_context import Context
from ...errors import AgentBusError, Conflict
from ...transports._interface import last_confirmed
from ..electorate._model import EpochSet, Member
from ..electorate._voter_set_follower import epochs_stream, epochs_subject

STORE_S = 2.0
"""The timeout in seconds for storing a set. A failed attempt is repeated."""
MAX_TRIED = 4096
"""The number of unacknowledged sets that are remembered, which is more than 15 minutes can produce."""


class VoterSetPublisher:
    """Stores one enroller's voter sets, and detects when another enroller has taken over.

    Args:
        realm: The realm's name.
        genuine: Returns whether an enroller of the realm has signed a set.
        number_of: Returns the serial number of a genuine set.

    Attributes:
        published: The newest set that is stored.
        issues: Whether this enroller may issue sets: it has seen the realm's newest, and nobody has replaced it.
    """

    def __init__(
        self, realm: str, genuine: Callable[[bytes], bool], number_of: Callable[[bytes], int] = lambda _: 0
    ) -> None:
        self._genuine = genuine
        self._number_of = number_of
        self.published = b""
        self.issues = False
        self._stream, self._subject = epochs_stream(realm), epochs_subject(realm)
        self._sequence = 0
        self._tried: dict[str, None] = {}
        self._replaced = False
        self._lock = asyncio.Lock()

    async def find(self, ctx: Context) -> bytes | None:
        """Return the realm's newest set, empty bytes if there is none, or None if this enroller has been replaced.

        Raises `StorageFailed` or `NotConnected`.
        """
        if self._replaced:
            return None
        found = await last_confirmed(ctx.transport, self._stream, self._subject, timeout_s=STORE_S)
        self._sequence, self.published = (found.sequence, found.body) if found is not None else (0, b"")
        return self.published

    async def publish(self, ctx: Context, signed: bytes) -> None:
        """Store a set unless it is already stored. A failure is logged, and the caller should call again later."""
        async with self._lock:
            if not self.issues or not signed or signed == self.published:
                return
            name = sha256(signed).hexdigest()
            self._tried[name] = None
            if len(self._tried) > MAX_TRIED:
                del self._tried[next(iter(self._tried))]
            try:
                stored = await ctx.transport.store(
                    self._subject, signed, message_id=name, expected=self._sequence, timeout_s=STORE_S
                )
            except Conflict:
                await self._other(ctx)
            except AgentBusError as error:
                ctx.log.warning("the voter set is not published yet", why=str(error))
            else:
                self._sequence, self.published = stored.sequence, signed
                self._tried.clear()

    async def repair(self, ctx: Context) -> None:
        """Store the newest set again if a restore, or data without an enroller's signature, has replaced it."""
        async with self._lock:
            if not self.issues or not self.published:
                return
            with suppress(AgentBusError):  # The next call tries again.
                found = await ctx.transport.last(self._stream, self._subject, timeout_s=STORE_S)
                genuine = found is not None and self._genuine(found.body)
                if found is not None and genuine and not self._is_older(found.body):
                    return
                expected = found.sequence if found is not None else 0
                name = f"{sha256(self.published).hexdigest()}:{expected}"
                stored = await ctx.transport.store(
                    self._subject, self.published, message_id=name, expected=expected, timeout_s=STORE_S
                )
                self._sequence = stored.sequence
                if not genuine and not stored.duplicate:
                    ctx.log.error("the stored voter set had no enroller's signature: it was replaced")

    async def _other(self, ctx: Context) -> None:
        """Handle a conflict. The stored set may be our own, with a lost acknowledgement, or another enroller's."""
        try:
            found = await last_confirmed(ctx.transport, self._stream, self._subject, timeout_s=STORE_S)
        except AgentBusError:
            return
        if found is not None and sha256(found.body).hexdigest() in self._tried:
            self._sequence, self.published = found.sequence, found.body
            return
        if found is None or not self._genuine(found.body):
            self._sequence = found.sequence if found is not None else 0
            ctx.log.error("the stored voter set has no enroller's signature: it will be replaced")
            return
        if found.body == self.published or self._is_older(found.body):
            self._sequence = found.sequence
            return
        self.issues, self._replaced = False, True
        ctx.log.error("another enroller issues this realm's voter sets; this enroller has stopped issuing them")

    def _is_older(self, signed: bytes) -> bool:
        return signed != self.published and self._number_of(signed) < self._number_of(self.published)


def with_seats(members: Iterable[Member], newest: EpochSet, now_s: float, valid_s: float) -> tuple[Member, ...]:
    """Add the members that a newer voter set has and an old registry file lacks.

    They count as enrolled for `valid_s` from now, and have a vote if they have one in the set.
    """
    known = {member.key: member for member in members}
    nodes = {seat.node for seat in newest.seats if seat.key not in known}
    for seat in newest.seats:
        if seat.key not in known:
            known[seat.key] = Member(
                key=seat.key,
                node=seat.node,
                issued_s=now_s,
                until_s=now_s + valid_s,
                sponsor=seat.sponsor,
                votes_from_s=0.0 if seat.votes else None,
            )
    mine = {seat.key for seat in newest.seats}
    return tuple(member for member in known.values() if member.key in mine or member.node not in nodes)

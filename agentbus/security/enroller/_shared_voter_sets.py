"""Issue voter sets from several enrollers. Each derives the next set, and compare-and-set picks one to store it."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256

from ...errors import Conflict, Unauthorized
from ...transports._interface import Transport
from .._credentials import RealmFile
from .._enrolment_signatures import SKEW_S
from .._nkeys import KeyPair
from ..electorate import Electorate, EpochSet
from ..electorate._model import Member
from ..electorate._voter_register import Register
from ..electorate._voter_set_follower import epochs_stream, epochs_subject
from ._model import ROLE


class SharedVoterSets:
    """Reads and writes the stream that holds the newest voter set. The methods raise as `Transport.store` does.

    After a restore, nodes know sets with higher numbers than the stream has, and would reject the following sets. The
    first set of each enroller, and a set that follows a lost set, are therefore numbered by the time in milliseconds.

    Attributes:
        newest: The newest stored set, or empty.
    """

    def __init__(self, realm: str) -> None:
        self.newest = b""
        self._realm = realm
        self._last: EpochSet | None = None
        self._sequence = 0
        self._renumber = True

    async def read(self, transport: Transport, realm: RealmFile) -> None:
        """Read the newest set. A set without a valid signature counts as lost."""
        found = await transport.last(epochs_stream(self._realm), epochs_subject(self._realm))
        self._sequence, signed = (found.sequence, found.body) if found is not None else (0, b"")
        if signed == self.newest:
            return
        before, self._last, self.newest = self._last, None, b""
        with suppress(Unauthorized):
            self._last, self.newest = Electorate(self._realm, lambda: realm.keys_of(ROLE), signed).epoch, signed
        if self._last is None or (before is not None and self._last.number <= before.number):
            self._renumber = True

    async def write(self, transport: Transport, key: KeyPair, members: Iterable[Member], now_s: float) -> bool:
        """Store the set of these members, unless it is stored. Return False if another enroller was faster."""
        last = self._last
        # An enroller whose clock is a little behind must not bring back a member that the last set has dropped.
        at_s = last.issued_s if last is not None and now_s < last.issued_s < now_s + SKEW_S else int(now_s)
        number = max(int(now_s * 1000), last.number + 1 if last else 1) if self._renumber else 0
        register = Register(self._realm, key, (last, self.newest) if last else None, members)
        epoch, signed = register.issue(at_s, number=number)
        if signed != self.newest:
            try:
                name = f"{sha256(signed).hexdigest()}:{self._sequence}"
                await transport.store(epochs_subject(self._realm), signed, message_id=name, expected=self._sequence)
            except Conflict:
                return False
            self._last, self.newest, self._renumber = epoch, signed, False
        return True

"""Let several nodes claim the events of one page at the same time. This module does no I/O.

A *record* is one node's stored version of a page. With compare-and-set across all records, only one node wins each
round, and the same node tends to win again. On a busy page, a node therefore writes first and checks afterwards, as in
Dekker's algorithm. Of two nodes that claim one event, the later writer is sure to read the claim of the earlier writer.

A header lists the record's *tentative* claims, which are the claims that the writer had not checked yet. The order of
the writes decides between tentative claims::

    A writes "event 7 is at place 10" (revision 4), reads, ignores the later claim, and handles the event
    B writes "event 7 is at place 11" (revision 5), reads, concedes to place 10, and refuses its copy

A process also settles the tentative claims that an earlier run or a sibling has left under its name. A liar can make it
concede such a claim, but the claim is still open, so the effect is the same as a redelivery.

A false header weakens only the claims of its own record. A node that ignores the header takes all claims as final, and
its compare-and-set notices every write, so such a node accepts no copy either.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from ..errors import StorageFailed
from ..transports._interface import StoredMessage
from ._replay_claim_pages import Page
from ._replay_claims import Claims

TENTATIVE = "Agentbus-Tentative"
"""The header of tentative claims: ``STREAM,NUMBER,NUMBER STREAM,NUMBER``, all in hexadecimal."""


def tentative_header(numbers: Mapping[bytes, Sequence[int]]) -> dict[str, str]:
    """Return the header that marks these numbers of each stream as tentative, if there are any."""
    text = " ".join(stream.hex() + "".join(f",{number:x}" for number in part) for stream, part in numbers.items())
    return {TENTATIVE: text} if text else {}


class ClaimRecord(NamedTuple):
    """One node's stored page, with the numbers of each stream's tentative claims."""

    revision: int
    page: Page
    tentative: dict[bytes, set[int]]

    @classmethod
    def parse(cls, message: StoredMessage) -> ClaimRecord:
        """Raises `StorageFailed` for an invalid record, because it must not count as "no claims"."""
        tentative: dict[bytes, set[int]] = {}
        try:
            for part in (message.headers or {}).get(TENTATIVE, "").split():
                name, *numbers = part.split(",")
                tentative[bytes.fromhex(name)] = {int(number, 16) for number in numbers}
            return cls(message.sequence, Page.from_bytes(message.body), tentative)
        except (StorageFailed, ValueError) as error:
            raise StorageFailed(f"{message.subject}: {error}") from None

    def concede(self, rivals: Sequence[ClaimRecord]) -> None:
        """Move the tentative claims to the places of the rivals' final or earlier claims."""
        for stream, claims, numbers in self._tentative_claims():
            rivalling = [
                (number in rival.tentative.get(stream, ()), rival.revision, number, theirs.open[number])
                for rival in rivals
                if (theirs := rival.page.claims(stream)) is not None
                for number in numbers & theirs.open.keys()
            ]
            # The last assignment wins. It is for a final claim, or else for the earliest claim.
            for is_tentative, revision, number, place in sorted(rivalling, reverse=True):
                if not is_tentative or revision < self.revision:
                    claims.open[number] = place

    def withdraw(self) -> None:
        """Remove the tentative claims from the page."""
        for _, claims, numbers in self._tentative_claims():
            for number in numbers:
                claims.withdraw(number)

    def _tentative_claims(self) -> Iterator[tuple[bytes, Claims, set[int]]]:
        for stream, numbers in self.tentative.items():
            if (claims := self.page.claims(stream)) is not None:
                yield stream, claims, numbers & claims.open.keys()


def settle(own: ClaimRecord, others: Sequence[ClaimRecord], revision: int) -> None:
    """Decide the tentative claims of records that were all read after `revision`."""
    others = [record for record in others if record.page.has_open_claims()]
    earlier = [own] if own.revision <= revision else []
    for record in others:
        if record.revision <= revision:
            earlier.append(record)
        else:
            record.withdraw()  # Its writer will see everything up to `revision`.
    earlier.sort(key=lambda record: record.revision)
    for index, record in enumerate(earlier):
        record.concede(others if record is own else earlier[:index])

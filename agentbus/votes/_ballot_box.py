"""The clerk's open proposals and their votes.

Every change is stored before it is acknowledged, and `settle` derives the outcomes from the stored votes. A clerk that
dies at any point therefore leaves a state from which its successor reaches the same outcomes. A proposal that was not
accepted is remembered until after its deadline, so that submitting it again cannot erase its no votes. A proposal
with a chosen id can be repeated with a later deadline, so it is remembered permanently.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from google.protobuf.message import DecodeError

from ..agents._handler_context import Context
from ..errors import LedgerInvalid, Unauthorized
from ..ledger import Folder, InBucket
from ..ledger._log_store import BESIDE, read_beside
from ._ballots import MAX_PAYLOAD, Ballot, chosen_id, id_of, tally
from ._charter import Charter
from ._codec import CHARTER_TYPE, ProposalWithVotes, SignedProposal, SignedVote
from ._decision_log import DecisionLog, announce
from ._decisions import successor_in
from ._refusals import refused

MAX_OPEN = 1000
"""The maximum number of open proposals of one member."""
REMEMBERED_S = 3600.0
"""Seconds after its deadline for which the clerk can report that a proposal was not accepted."""
_KIND = "proposal"


@dataclass(slots=True)
class OpenProposal:
    """An open proposal, and its stored form with the votes so far."""

    ballot: Ballot
    stored: ProposalWithVotes


class BallotBox:
    """Takes proposals and votes, and logs the accepted proposals. Only one method may run at a time.

    Attributes:
        open: The open proposals, by id.
        ended: Maps the id of each proposal that was not accepted to the reason and the deadline in seconds since 1970.
            The deadline is infinite if the proposal has a chosen id.
    """

    def __init__(self, store: Folder | InBucket, log: DecisionLog, ctx: Context) -> None:
        self.open: dict[str, OpenProposal] = {}
        self.ended: dict[str, tuple[str, float]] = {}
        self._store = store
        self._log = log
        self._ctx = ctx
        self._voted: dict[str, None] = {}  # The proposals that `settle` must count again, in the order of their votes.

    async def load(self) -> None:
        """Read the stored proposals. A damaged file is reported and left alone."""
        for path, content in await read_beside(self._store, _KIND):
            proposal_id = path.rpartition("/")[2].partition(".")[0]
            try:
                stored = ProposalWithVotes.FromString(content)
                if stored.ended:
                    self.ended[proposal_id] = stored.ended, _deadline_s(stored.proposal)
                    self._register(stored.proposal)
                    continue
                ballot, charter = Ballot(stored.proposal), self._log.sequence.charter
                if ballot.id != proposal_id:
                    raise Unauthorized("the proposal does not match its id")
                if stored.proposal.charter_hash == charter.hash:
                    ballot.check(charter)
                    for vote in stored.votes:
                        ballot.check_vote(charter, vote)
                self.open[proposal_id] = OpenProposal(ballot, stored)
                self._register(stored.proposal)
            except (DecodeError, Unauthorized) as error:
                self._ctx.log.error("a stored proposal is damaged", path=path, error=str(error))
        self._voted = dict.fromkeys(self.open)

    def _register(self, proposal: SignedProposal) -> None:
        self._log.chosen_ids.add(proposal, self._log.sequence.charters.get(proposal.charter_hash))

    async def first(self, proposal: SignedProposal) -> SignedProposal | None:
        """Return the first proposal with the same proposer and chosen id, or None. Raises `Refused`."""
        first_id = self._log.chosen_ids.first(proposal, self._log.sequence.charter)
        if first_id is None:
            return None
        if first_id in self.open:
            return self.open[first_id].stored.proposal
        if stored := await self._log.accepted(first_id):
            if id_of(stored.proposal) != first_id:
                raise LedgerInvalid(f"the stored proposal {first_id} is missing or altered. Restore the complete log.")
            return stored.proposal
        if first_id in self.ended:
            return ProposalWithVotes.FromString(await self._store.read(_path(first_id)) or b"").proposal
        raise refused(
            "clerk lacks charter",
            f"the id {chosen_id(proposal)!r} was decided under a charter that the clerk does not know. Start the clerk "
            "with the log's first charter.",
        )

    def knows(self, proposal: SignedProposal) -> bool:
        """Return whether the proposal, or an earlier one with its chosen id, is stored."""
        proposal_id, sequence = id_of(proposal), self._log.sequence
        if proposal_id in self.open or proposal_id in self.ended or proposal_id in sequence.numbers:
            return True
        return bool(self._log.chosen_ids.first(proposal, sequence.charter))

    async def submit(self, proposal: SignedProposal) -> None:
        """Open a proposal, unless it or its chosen id is known. Raises `Refused`, `Unauthorized` or `StorageFailed`."""
        if self.knows(proposal):
            return
        ballot, sequence = Ballot(proposal), self._log.sequence
        name = ballot.check(sequence.charter)
        _check_threshold(proposal.type, sequence.charter)
        proposal.DiscardUnknownFields()
        if len(proposal.payload) > MAX_PAYLOAD or proposal.ByteSize() > MAX_PAYLOAD + 2048:
            raise refused(
                "too large", f"the proposal exceeds {MAX_PAYLOAD} bytes. Propose the id of stored content instead."
            )
        if (late_s := self._ctx.clock() - proposal.deadline_us / 1e6) >= 0:
            raise refused(
                "expired", f"the deadline passed {late_s:.1f} s ago. Use a later deadline, and compare the clocks."
            )
        if sum(each.ballot.proposal.proposer == proposal.proposer for each in self.open.values()) >= MAX_OPEN:
            raise refused(
                "too many", f"member {name!r} has {MAX_OPEN} open proposals. Wait until some of them have ended."
            )
        try:
            successor_in(ballot, sequence.charter)
        except LedgerInvalid as error:
            raise refused("bad charter", str(error)) from None
        stored = ProposalWithVotes(proposal=proposal)
        await self._write(ballot.id, stored)
        self.open[ballot.id] = OpenProposal(ballot, stored)
        self._register(proposal)
        await announce(sequence.charter, self._ctx)

    async def cast(self, proposal_id: str, vote: SignedVote) -> None:
        """Store a vote. Repeating a vote does nothing. Raises `Refused`, `Unauthorized` or `StorageFailed`."""
        if (logged := await self._log.accepted(proposal_id)) and vote in logged.votes:
            return
        found = self.find(proposal_id)
        name = found.ballot.check_vote(self._log.sequence.charter, vote)
        _check_threshold(found.ballot.proposal.type, self._log.sequence.charter)
        for first in found.stored.votes:
            if first.member == vote.member:
                if first.yes != vote.yes:
                    word = "yes" if first.yes else "no"
                    raise refused(
                        "already voted", f"member {name!r} has already voted {word}, and the first vote counts"
                    )
                return
        vote.DiscardUnknownFields()
        stored = ProposalWithVotes(proposal=found.stored.proposal, votes=[*found.stored.votes, vote])
        if found.ballot.outcome(self._log.sequence.charter, stored.votes):
            await self._count(OpenProposal(found.ballot, stored))  # The decision stores the deciding vote.
            return
        await self._write(proposal_id, stored)
        found.stored = stored
        self._voted[proposal_id] = None

    def find(self, proposal_id: str) -> OpenProposal:
        """Return a proposal that takes votes. Raises `Refused`."""
        if (number := self._log.sequence.numbers.get(proposal_id)) is not None:
            raise refused(
                "too late", f"the vote is too late. Proposal {proposal_id} was accepted as decision {number}."
            )
        if proposal_id in self.ended:
            raise refused(
                "too late", f"the vote is too late. Proposal {proposal_id} has ended: {self.ended[proposal_id][0]}."
            )
        found = self.open.get(proposal_id)
        if found is None:
            raise refused(
                "no proposal",
                f"there is no open proposal {proposal_id[:64]!r}. agentbus vote ls lists the open proposals.",
            )
        if self._ctx.clock() >= found.ballot.proposal.deadline_us / 1e6:
            raise refused("too late", f"the vote is too late. The deadline of proposal {proposal_id} has passed.")
        return found

    def next_deadline_s(self) -> float:
        """Return the seconds until the earliest deadline of an open proposal."""
        earliest_us = min((each.ballot.proposal.deadline_us for each in self.open.values()), default=inf)
        return earliest_us / 1e6 - self._ctx.clock()

    async def settle(self) -> None:
        """End the proposals whose outcome is certain. After an error, the box and the log must be opened again."""
        voted, self._voted = self._voted, {}
        for proposal_id in voted:
            await self._count(self.open[proposal_id])
        now_s = self._ctx.clock()
        for each in list(self.open.values()):
            if each.ballot.proposal.charter_hash != self._log.sequence.charter.hash:
                await self._end(each, "the charter was replaced")
            elif now_s >= each.ballot.proposal.deadline_us / 1e6:
                await self._end(each, "its deadline passed")

    async def forget(self) -> None:
        """Remove the ended proposals that are too old to be submitted again."""
        old = [key for key, (_, deadline_s) in self.ended.items() if self._ctx.clock() > deadline_s + REMEMBERED_S]
        if old:
            await self._store.remove(map(_path, old))
        for proposal_id in old:
            del self.ended[proposal_id]

    async def _count(self, found: OpenProposal) -> None:
        ballot, sequence = found.ballot, self._log.sequence
        if ballot.id not in sequence.numbers and ballot.proposal.charter_hash == sequence.charter.hash:
            outcome = ballot.outcome(sequence.charter, found.stored.votes)
            if outcome:
                await self._log.append(found.stored, self._ctx)
            elif outcome is not None:
                no = tally(sequence.charter, found.stored.votes)[1]
                await self._end(found, f"members with a weight of {no} voted no")
        if ballot.id in sequence.numbers:
            del self.open[ballot.id]
            await self._store.remove([_path(ballot.id)])

    async def _end(self, found: OpenProposal, reason: str) -> None:
        proposal = found.ballot.proposal
        kept = proposal if chosen_id(proposal) else SignedProposal(deadline_us=proposal.deadline_us)
        await self._write(found.ballot.id, ProposalWithVotes(proposal=kept, ended=reason))
        del self.open[found.ballot.id]
        self.ended[found.ballot.id] = reason, _deadline_s(proposal)
        self._log.notify()

    async def _write(self, proposal_id: str, stored: ProposalWithVotes) -> None:
        await self._store.write([(_path(proposal_id), stored.SerializeToString())])


def _deadline_s(proposal: SignedProposal) -> float:
    """Return the time until which a proposal could be submitted again."""
    return inf if chosen_id(proposal) else proposal.deadline_us / 1e6


def _path(proposal_id: str) -> str:
    return f"proposals/{proposal_id}.{_KIND}{BESIDE}"


def _check_threshold(kind: str, charter: Charter) -> None:
    """Refuse a type if `needed_for` seems to mean it, but lacks its package or has another one."""
    if kind in charter.needed_for or kind == CHARTER_TYPE:  # A new charter must always be able to correct the name.
        return
    short = kind.rpartition(".")[2]
    for listed, needed in charter.needed_for.items():
        if listed == short or (listed.endswith(f".{short}") and needed > charter.needed):
            raise refused(
                "bad charter",
                f"needed_for names {listed!r}, but the proposal's full type name is {kind!r}, so its threshold is "
                f"unclear. Decide on a charter whose needed_for names {kind!r}.",
            )

"""Requests to the active clerk of a log. Nothing that a clerk replies is trusted without a check."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection

from .._lowlevel import Speaker
from .._support._storage_defaults import STORAGE_S
from ..errors import NoResponders, NotConnected, Unauthorized
from ._ballots import Ballot, id_of
from ._charter import Charter
from ._codec import ClerkReply, ClerkRequest, DecisionProof, ProposalWithVotes, SignedVote
from ._refusals import refusal_from

TIMEOUT_S = 3.0
"""Seconds that the clerks have for one request."""
TAKEOVER_S = STORAGE_S
"""Seconds within which a second clerk takes over, or the clerk's store works again after an election."""
RETRY_S = 0.25


class ClerkClient:
    """Sends each request to all clerks, and takes the first reply, which comes from the log's active clerk.

    All methods raise `NoResponders` if no clerk is active, and `Refused` or `Unauthorized` if the clerk refuses.

    Args:
        speaker: The node or context that sends the requests.
        charter: Any charter of the log.
        patience_s: Seconds for which a request is repeated while no clerk is active.

    Attributes:
        may_have_arrived: Whether any request so far may have reached a clerk, even if no reply came.
        checkpoint: The unverified checkpoint that came with the last records, or empty if there was none.
        log_size: The size of the log at the last list of open proposals.
    """

    def __init__(self, speaker: Speaker, charter: Charter, patience_s: float = 0.0) -> None:
        self.may_have_arrived = False
        self.checkpoint = b""
        self.log_size = 0
        self._speaker = speaker
        self._charter = charter
        self._patience_s = patience_s

    async def ask(self, request: ClerkRequest) -> ClerkReply:
        """Send a request, and return the reply."""
        request.log = self._charter.log.public
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._patience_s
        while (reply := await self._attempt(request)).unavailable:
            if loop.time() >= until_s:
                raise NoResponders(
                    f"no clerk of {self._charter.name!r} is active ({reply.unavailable}). Check that a node of this "
                    "realm hosts its Clerk."
                )
            await asyncio.sleep(RETRY_S)
        if reply.refused:
            raise refusal_from(reply.refusal, reply.reason)
        if reply.unauthorized:
            raise Unauthorized(reply.reason)
        return reply

    async def _attempt(self, request: ClerkRequest) -> ClerkReply:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            replies = await self._speaker.gather(request, ClerkReply, timeout_s=TIMEOUT_S, at_most=1)
        except (NoResponders, NotConnected) as error:
            return ClerkReply(unavailable=str(error))
        # A gather ends early and empty only if the broker reports that nobody has subscribed.
        self.may_have_arrived |= bool(replies or replies.failures) or loop.time() - began_s > TIMEOUT_S / 2
        if replies:
            return replies[0].message
        return ClerkReply(unavailable="; ".join(map(str, replies.failures.values())) or "no clerk has replied")

    async def records(self, first: int) -> AsyncGenerator[DecisionProof]:
        """Yield the cosigned records from number `first`, which are not verified yet."""
        while True:
            reply = await self.ask(ClerkRequest(read=first))
            self.checkpoint = reply.checkpoint
            for proof in reply.records:
                yield proof
            first += len(reply.records)
            if not (reply.more and reply.records):
                return

    async def open_proposals(self, known: Collection[str] = ()) -> tuple[set[str], dict[str, ProposalWithVotes]]:
        """Return the ids of all open proposals, and the unverified proposals that are not `known`."""
        found: dict[str, ProposalWithVotes] = {}
        while True:
            reply = await self.ask(ClerkRequest(list_open=ClerkRequest.ListOpen(known=[*known, *found])))
            self.log_size = reply.log_size
            before = len(found)
            found |= {id_of(each.proposal): each for each in reply.proposals}
            if not reply.more or len(found) == before:
                return set(reply.open), found

    async def proposal(self, proposal_id: str) -> Ballot:
        """Return the open proposal with this id."""
        for each in (await self.ask(ClerkRequest(show=proposal_id))).proposals:
            if (ballot := Ballot(each.proposal)).id == proposal_id:
                return ballot
        raise Unauthorized(f"the clerk sent a proposal other than {proposal_id}. Do not trust this clerk.")

    async def cast(self, ballot: Ballot, vote: SignedVote) -> None:
        """Return when the clerk has stored the vote."""
        await self.ask(ClerkRequest(cast=ClerkRequest.Cast(id=ballot.id, vote=vote)))

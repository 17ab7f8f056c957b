"""Load test targets that offer jobs, and award each job to the lowest bid."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from typing import NamedTuple

from google.protobuf.message import Message

from ..agents._streamed_replies import Answer
from ..bidding._award_rules import lowest_bid
from ..errors import AgentBusError
from ..runtime._node import Node
from ._generator import ScheduledMessage
from ._job_outcomes import JobOutcomes
from ._request_targets import LONGEST_S, Messages, StreamingRequests, Target


class JobOffer(NamedTuple):
    """The settings that all jobs of a test share.

    Attributes:
        result: the type of the results.
        value: the most that the buyer pays, or None.
        deadline_s: the time limit for bidding and work together.
        policies: the policy of each known bidder, by name.
    """

    result: type[Message]
    value: float | None
    deadline_s: float
    policies: Mapping[str, str]


class Jobs(Target[Message]):
    """Offers jobs that have a single result."""

    what = "jobs"
    measured = "the result has arrived"

    def __init__(self, node: Node, messages: Messages[Message], offer: JobOffer) -> None:
        super().__init__(node, messages)
        self._offer = offer
        self.jobs = self._outcomes = JobOutcomes(offer.policies)
        self.nodes = self._answered = Counter[int]()

    async def act(self, sending: ScheduledMessage) -> None:
        job, offer = self.messages(sending.number), self._offer
        try:
            deal = await self.node.negotiate(job, offer.result, value=offer.value, deadline_s=offer.deadline_s)
        except AgentBusError as error:
            self._outcomes.add_error(error)
            raise
        self._outcomes.add_deal(deal)
        self._answered[deal.winners[0].peer.epoch] += 1


class StreamingJobs(StreamingRequests):
    """Offers jobs that have streaming results. The deadline applies to the first chunk, and between chunks."""

    what = "jobs with streaming results"

    def __init__(self, node: Node, messages: Messages[Message], offer: JobOffer) -> None:
        super().__init__(node, messages, offer.result, "", offer.deadline_s)
        self._value = offer.value
        self.jobs = self._outcomes = JobOutcomes(offer.policies)

    @asynccontextmanager
    async def _stream(self, message: Message) -> AsyncGenerator[Answer[Message]]:
        answer = self.node.stream(
            message,
            self._reply,
            award=lowest_bid(),
            value=self._value,
            deadline_s=self._timeout_s,
            idle_s=self._timeout_s,
            timeout_s=LONGEST_S,
        )
        try:
            async with answer:
                yield answer
        except AgentBusError as error:
            if answer.deal is None:
                self._outcomes.add_error(error)
            else:
                self._outcomes.add_deal(answer.deal, completed=False)
            raise
        assert answer.deal is not None
        self._outcomes.add_deal(answer.deal)
        self._answered[answer.deal.winners[0].peer.epoch] += 1

"""The state that a port reuses for all its requests of one type to one receiver."""

from __future__ import annotations

from google.protobuf.message import Message

from .._pipeline._batching import MessageBatch
from .._requests._call_outcomes import TargetOutcomes
from .._requests._resending_call import ResendProbe
from .._requests._responder_sample import ResponderSampler


class RequestRoute[R: Message]:
    """The reusable part of a port's requests of one type to one receiver.

    Attributes:
        lane: The batch that collects the requests.
        required_id_lane: The batch for requests with required ids, once one has been sent.
        alone: Whether each request travels in its own frame.
        reply, reply_name: The class and the full name of the reply type.
        what: Describes the requests in error messages.
        to: The receiving agent; empty for any agent.
        outcomes: Counts how the requests end.
        probe: Finds out whether requests with optional ids may be resent. It is created on first use.
        sampler: For requests to any agent, decides when a request may share a frame in spite of `alone`.
    """

    __slots__ = (
        "alone",
        "lane",
        "outcomes",
        "probe",
        "reply",
        "reply_name",
        "required_id_lane",
        "sampler",
        "to",
        "what",
    )

    def __init__(
        self,
        lane: MessageBatch,
        alone: bool,
        reply: type[R],
        reply_name: str,
        what: str,
        to: str = "",
        outcomes: TargetOutcomes | None = None,
    ) -> None:
        self.lane = lane
        self.required_id_lane: MessageBatch | None = None
        self.alone = alone
        self.reply = reply
        self.reply_name = reply_name
        self.what = what
        self.to = to
        self.outcomes = outcomes or TargetOutcomes(to, lane.type_name)
        self.probe: ResendProbe | None = None
        self.sampler: ResponderSampler | None = None

    def destination(self) -> str:
        """Return the receiver of the request that has just ended, or an empty string if it is unknown."""
        return self.to or self.outcomes.responder

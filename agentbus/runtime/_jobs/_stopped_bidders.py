"""Keeps the replies of stopped bidders, so that a buyer that has lost a result does not repeat the job. No I/O."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from google.protobuf.message import Message

from ...bidding._decision_history import JobKey
from ._open_bids import SentReplies

KEEP_S = 60.0
"""The minimum time in seconds for which replies are kept after an agent's stop, or after its last job."""


class AnsweredAwards(NamedTuple):
    """The number of the last award for each job of one behavior, and the replies to these awards."""

    numbers: Mapping[JobKey, int]
    replies: SentReplies


@dataclass(slots=True)
class _StoppedAgent:
    until_s: float = 0.0
    behaviors: dict[str, AnsweredAwards] = field(default_factory=dict[str, AnsweredAwards])


class StoppedBidders:
    """The stopped agents of one node that have won jobs, in the order in which they expire."""

    def __init__(self) -> None:
        self._agents: OrderedDict[str, _StoppedAgent] = OrderedDict()

    def keep(self, name: str, behavior: str, awards: AnsweredAwards, now: float) -> None:
        """Keep the replies of a behavior, and drop the replies that have expired."""
        agent = self._agents.pop(name, None) or _StoppedAgent()
        agent.until_s = now + KEEP_S
        agent.behaviors[behavior] = awards
        self._agents[name] = agent
        while next(iter(self._agents.values())).until_s < now:
            self._agents.popitem(last=False)

    def reply_to(self, name: str, key: JobKey, number: int) -> Message | None:
        """Return an agent's reply to the award with this number."""
        agent = self._agents.get(name)
        for awards in agent.behaviors.values() if agent is not None else ():
            if awards.numbers.get(key) == number:
                return awards.replies.get(key)
        return None

"""Arrange a chain of messages as a tree, and format it as table rows or JSON records. This module does no I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from agentbus.bidding._codec import AWARD, CALL
from agentbus.messaging._encoding._serialization import sender_of
from agentbus.messaging._pipeline._causality_log import LEFT_TYPE, SentAnswer, SentMessage, place_of
from agentbus.users import claim_json, with_user

from ._chain_search import Chain

COLUMNS = ("TIME", "MESSAGE", "ID", "ANSWER")
ANSWERS = 10
"""The maximum number of replies that are shown for one message."""
WANTED = " <--"
"""The marker after the requested message."""


class Branch(NamedTuple):
    """A message in the tree, or a placeholder for hidden messages.

    Attributes:
        id: the message ID, or empty for a placeholder.
        lasts: whether each ancestor below the root, and the message itself, is the last of its siblings.
        hidden: the number of messages that the placeholder stands for, without their descendants.
    """

    id: str
    lasts: tuple[bool, ...]
    hidden: int = 0


class CauseTree:
    """A chain of messages as a tree of causes and effects.

    Args:
        chain: the known messages.

    Attributes:
        first, wanted: the IDs of the chain's first message and of the requested message.
        size: the number of messages.
    """

    def __init__(self, chain: Chain) -> None:
        self.first, self.wanted = chain.first, chain.wanted
        self._above: dict[str, str] = {}
        known = chain.messages
        for message in sorted(known.values(), key=lambda each: (each.at_us, place_of(each.id))):
            if message.id == self.first:
                continue
            cause = message.cause or self.first
            if cause not in known and cause != self.first:
                self._above.setdefault(cause, self.first)  # No node stored the cause, so its parent is unknown.
            self._above[message.id] = cause
        self._below: dict[str, list[str]] = {}
        for each, cause in self._above.items():
            self._below.setdefault(cause, []).append(each)
        self.size = len(self._chosen(len(self._above) + 1))

    def branches(self, limit: int) -> Iterator[Branch]:
        """Yield the messages in depth-first order.

        The path from the first message to the requested message is always included. The rest of `limit` goes first to
        the nearest effects of the requested message, and then to the messages nearest to the first.
        """
        chosen = self._chosen(limit)
        waiting = [Branch(self.first, ())]
        while waiting:
            here = waiting.pop()
            yield here
            below = self._below.get(here.id, [])
            shown = [each for each in below if each in chosen]
            if hidden := len(below) - len(shown):
                waiting.append(Branch("", (*here.lasts, True), hidden))
            last = "" if hidden or not shown else shown[-1]
            waiting += [Branch(each, (*here.lasts, each == last)) for each in reversed(shown)]

    def _chosen(self, limit: int) -> set[str]:
        way: list[str] = []
        above: str | None = self.wanted
        while above is not None and above != self.first and above not in way:
            way.append(above)
            above = self._above.get(above)
        chosen = {self.first, *(way if above == self.first else ())}
        for start in (self.wanted, self.first):
            waiting, seen = deque([start] if start in chosen else ()), {start}
            while waiting:
                for each in self._below.get(waiting.popleft(), ()):
                    if each not in seen and (each in chosen or len(chosen) < limit):
                        seen.add(each)
                        chosen.add(each)
                        waiting.append(each)
        return chosen


def records(chain: Chain, tree: CauseTree) -> Iterator[Mapping[str, Any]]:
    """Yield the messages as JSON records. A message that no node has stored has only its ID and its replies."""
    for message_id, _, _ in tree.branches(tree.size):
        facts = {"id": message_id, "wanted": message_id == tree.wanted, "sender": sender_of(message_id)}
        message = chain.messages.get(message_id)
        answers = [{"agent": sender_of(answer.id), **answer._asdict()} for answer in chain.answers(message_id)]
        if message is None:
            yield {**facts, "known": False, "answers": answers}
            continue
        budget, owner = _budget(message)
        fields = {**message._asdict(), "budget": budget, "budget_owner": owner, "user": claim_json(message.user)}
        yield {**facts, "known": True, **fields, "node": chain.nodes[message_id], "answers": answers}


def rows(chain: Chain, tree: CauseTree, realm: str, limit: int) -> Iterator[tuple[str, str, str, str]]:
    """Yield the messages as rows for `COLUMNS`."""
    for message_id, lasts, hidden in tree.branches(limit):
        above = "".join("   " if last else "│  " for last in lasts[:-1])
        lead = above + ("└─ " if lasts[-1] else "├─ ") if lasts else ""
        below = above + ("   " if lasts[-1] else "│  ") if lasts else ""
        if hidden:
            yield "", f"{lead}{hidden:,} more, and what they have caused", "", ""
            continue
        mark = WANTED if message_id == tree.wanted else ""
        message, answers = chain.messages.get(message_id), chain.answers(message_id)
        at = "" if message is None else _time(message.at_us)
        description = _unkept(message_id, answers) if message is None else _sentence(message, realm)
        yield at, f"{lead}{description}{mark}", message_id, _ended(message, answers)
        for answer in answers[:ANSWERS] if len(answers) > 1 else ():
            yield _time(answer.at_us), f"{below}. {sender_of(answer.id)}", answer.id, _outcome(message, answer)
        if len(answers) > ANSWERS:
            yield "", f"{below}. {len(answers) - ANSWERS:,} more answers", "", ""


def _time(at_us: int) -> str:
    return datetime.fromtimestamp(at_us / 1e6, UTC).strftime("%H:%M:%S.%f")


def _sentence(message: SentMessage, realm: str) -> str:
    """Describe the sender, the type and the recipient of a message."""
    kind, _, place = message.subject.removeprefix(f"{realm}.").partition(".")
    to, _, topic = place.partition(".")
    sender = with_user(sender_of(message.id), message.user)
    match kind:
        case "to" if message.type == AWARD:
            sentence = f"{sender} awards the job to {to}"
        case "to":
            sentence = f"{sender} {'asks' if message.asks else 'tells'} {to}: {message.type}"
        case "any" | "all":
            sentence = f"{sender} asks {kind}: {message.type}"
        case "call":
            sentence = f"{sender} calls for bids: {to.replace('-', '.')}"
        case "in" if message.type == CALL:
            sentence = f"{sender} calls for a bid from node {to}"
        case "ev" | "log":
            sentence = f"{sender} {'publishes' if kind == 'ev' else 'stores'} {message.type}"
            sentence += f" to {topic}" if topic else ""
        case "does":  # This is an activity, not a message. See `agentbus.conversations._call_recording`.
            sentence = f"{sender} {place}"
        case _:
            sentence = f"{sender} sends {message.type}"
    budget, owner = _budget(message)
    return f"{sentence}, budget {budget}{f' of {owner}' * bool(owner)}" if budget else sentence


def _budget(message: SentMessage) -> tuple[str, str]:
    """Return the name and the owner of the budget that pays for the message. Both are empty without a budget."""
    name, _, owner = message.budget.partition(" of ")
    return name, owner or (sender_of(message.first or message.id) if name else "")


def _unkept(message_id: str, answers: Sequence[SentAnswer]) -> str:
    """Describe a message that no node has stored. Only its responders are known."""
    sender = sender_of(message_id) or ("" if place_of(message_id) != (-1, -1) else "another client")
    to = sender_of(answers[0].id) if len(answers) == 1 else ""
    return f"a message{f' from {sender}' * bool(sender)}{f' to {to}' * bool(to)} that no node stored"


def _ended(message: SentMessage | None, answers: Sequence[SentAnswer]) -> str:
    """Summarize the replies to a message."""
    if len(answers) == 1:
        return _outcome(message, answers[0])
    if not answers:
        return "none known" if message is not None and message.asks else ""
    left = sum(answer.type == LEFT_TYPE for answer in answers)
    given = len(answers) - left
    return f"{given:,} answer{'s' * (given != 1)}" + (f", {left:,} not waited for" if left else "")


def _outcome(message: SentMessage | None, answer: SentAnswer) -> str:
    """Describe the outcome and duration of a request. The duration compares the clocks of two nodes."""
    parts = f"{answer.parts:,} part{'s' * (answer.parts != 1)}" if answer.parts else ""
    took_s = -1.0 if message is None else (answer.at_us - message.at_us) / 1e6
    took = "" if took_s < 0 else f"{took_s * 1000:.3g} ms" if took_s < 1 else f"{took_s:,.1f} s"
    if answer.type == LEFT_TYPE:
        after = " and ".join(filter(None, (parts, took)))
        return "the requester had stopped waiting" + (f" after {after}" if after else "")
    return ", ".join(filter(None, (answer.error or parts, took and f"after {took}"))) or "answered"

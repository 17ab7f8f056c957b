"""Finds out which messages belong to a chain, by questions to all nodes. Pure.

The first question is about the message that is asked for. What is told says with which message the chain began, so that
the second question gets the whole chain. The last one is for the answers to the requests in it: whoever answers does
not know what caused a request. Answers are asked for, too, to messages that no node has kept: their senders have ended,
but those who answered may still run.
"""

from __future__ import annotations

from collections.abc import Iterable

from agentbus.messaging._cause_history import SentAnswer, SentMessage, place_of
from agentbus.runtime._cause_queries import question_about, questions_for_answers, read


class Chain:
    """What is known of the chain to which a message belongs.

    Args:
        wanted: the id of the message, or of an answer to one.

    Attributes:
        messages: those that a node has kept, by id.
        nodes: whose node has told of them, by id.
    """

    def __init__(self, wanted: str) -> None:
        self._wanted = wanted
        self._place = place_of(wanted)
        self._answers: dict[tuple[int, int], dict[str, SentAnswer]] = {}
        self._answered: tuple[int, int] | None = None
        self._asked: set[str] = set()
        self._requests: set[str] = set()
        self.messages: dict[str, SentMessage] = {}
        self.nodes: dict[str, str] = {}

    @property
    def wanted(self) -> str:
        """The id of the message that is asked for; for an answer, that of the request, which lacks the sender's name as
        long as only the answer is known."""
        place = self._answered or self._place
        if (found := next((known for known in self.messages if place_of(known) == place), None)) is not None:
            return found
        if self._answered is None:
            return self._wanted
        return next((each for each in self._unkept() if place_of(each) == place), ":{}:{}".format(*place))

    @property
    def known(self) -> bool:
        """Whether any node knows anything of the message."""
        return bool(self.messages or self.answers(self.wanted))

    def _unkept(self) -> set[str]:
        """The ids of messages that have caused known ones, and of which nobody has told."""
        return {each for message in self.messages.values() for each in (message.cause, message.first)} - {
            "",
            *self.messages,
        }

    @property
    def first(self) -> str:
        """The id of the chain's first message, as far as it is known."""
        wanted = self.wanted
        if (message := self.messages.get(wanted)) is not None:
            return message.first or message.id
        return next((each.first for each in self.messages.values() if each.cause == wanted), wanted)

    def answers(self, request: str) -> list[SentAnswer]:
        """The answers to a message, in the order of their times."""
        return sorted(self._answers.get(place_of(request), {}).values(), key=lambda answer: answer.at_us)

    def questions(self) -> list[bytes]:
        """What to ask all nodes next; empty when all is known."""
        about = self.first if self._wanted in self._asked else self._wanted
        questions = [] if about in self._asked else [question_about(about)]
        self._asked.add(about)
        requests = {message.id for message in self.messages.values() if message.asks} | self._unkept()
        if self.wanted not in self.messages:
            requests.add(self.wanted)
        requests -= self._requests
        self._requests |= requests
        return questions + questions_for_answers(requests)

    def take(self, bodies: Iterable[bytes]) -> None:
        """Takes what nodes have told."""
        for body in bodies:
            match read(body):
                case node, SentMessage() as message:
                    self.messages[message.id] = message
                    self.nodes[message.id] = node
                case _, SentAnswer() as answer:
                    request = place_of(f":{answer.answers}")
                    if request == (-1, -1):
                        continue
                    self._answers.setdefault(request, {})[answer.id] = answer
                    if place_of(answer.id) == self._place:
                        self._answered = request
                case _:
                    pass

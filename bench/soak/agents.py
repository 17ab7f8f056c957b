"""The agents and messages of the soak test. Each agent records the messages that it receives."""

from __future__ import annotations

from collections.abc import AsyncIterator

from agentbus import Agent, Context, Message, Supervision, on, rpc

from .marks import Marks

PARTS = 10
ACK_WAIT_S = 3.0
"""A durable event that was in flight when the broker stopped is redelivered after this time."""


class Beat(Message, package="soak"):
    """A live event, with the index of the sending process and a sequence number."""

    by: int
    number: int


class Order(Message, package="soak"):
    """A durable event."""

    by: int
    number: int


class Question(Message, package="soak"):
    """A request for an ordinary reply."""

    by: int
    number: int


class Wish(Message, package="soak"):
    """A request for a streaming reply."""

    by: int
    number: int


class Answer(Message, package="soak"):
    """A reply with the number of the request, or with the number of the chunk."""

    number: int


class Listener(Agent):
    """Receives the live events of all processes."""

    def __init__(self, beats: Marks) -> None:
        self._beats = beats

    @on(Beat)
    async def hear(self, beat: Beat, ctx: Context) -> None:
        self._beats.add(beat.by, beat.number)


class Answerer(Agent):
    """Answers questions and wishes."""

    def __init__(self, questions: Marks, wishes: Marks) -> None:
        self._questions = questions
        self._wishes = wishes

    @rpc(Question, Answer)
    async def answer(self, question: Question, ctx: Context) -> Answer:
        self._questions.add(question.by, question.number)
        return Answer(number=question.number)

    @rpc(Wish, Answer)
    async def fulfil(self, wish: Wish, ctx: Context) -> AsyncIterator[Answer]:
        self._wishes.add(wish.by, wish.number)
        for number in range(PARTS):
            yield Answer(number=number)


def clerk(name: str, orders: Marks) -> Agent:
    """Create an agent that handles all durable events under its own durable name."""

    class Clerk(Agent):
        @on(Order, durable=name, ack_wait_s=ACK_WAIT_S)
        async def handle(self, order: Order, ctx: Context) -> None:
            orders.add(order.by, order.number)

    return Clerk()


class Failing(Agent):
    """An agent that raises repeatedly and is restarted each time. Its durable events succeed on the second attempt.

    Args:
        every: the agent raises for one in this many questions from each process, and likewise for orders.
        members: the number of processes.
        questions, orders: the records of the messages that the agent has handled.
    """

    supervision = Supervision(max_restarts=100, within_s=1.0, backoff_s=0.01)

    def __init__(self, every: int, members: int, questions: Marks, orders: Marks) -> None:
        self._every = every
        self._apart = every // members
        self._questions = questions
        self._orders = orders

    @rpc(Question, Answer)
    async def answer(self, question: Question, ctx: Context) -> Answer:
        self._questions.add(question.by, question.number)
        if self._turn(question) == 0:
            raise RuntimeError(f"deliberate failure on question {question.number}")
        return Answer(number=question.number)

    @on(Order, durable="failing", ack_wait_s=ACK_WAIT_S)
    async def handle(self, order: Order, ctx: Context) -> None:
        assert ctx.delivery is not None
        if self._turn(order) == self._apart // 2 and ctx.delivery.attempt == 1:
            raise RuntimeError(f"deliberate failure on order {order.number}")
        self._orders.add(order.by, order.number)

    def _turn(self, message: Question | Order) -> int:
        """Stagger the failures, so that at most one of the messages that are sent at the same time causes one."""
        return (message.number + message.by * self._apart) % self._every

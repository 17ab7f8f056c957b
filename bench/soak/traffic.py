"""Send the messages of one soak test process, and record their outcomes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

from agentbus import AgentBusError, Node

from .agents import PARTS, Answer, Beat, Order, Question, Wish
from .plan import Plan
from .tally import Sent

TIMEOUT_S = 3.0
"""The timeout of a request."""
STORE_S = 30.0
"""The timeout for storing a durable event. It is long enough for the broker to restart."""
PATIENCE_S = 60.0
"""A call that has neither returned nor raised after this time is considered to hang."""
AT_ONCE = 64
"""The maximum number of messages of one kind in flight. Further messages wait."""

Send = Callable[[int], Awaitable[bool]]
"""A function that sends the message with the given number, and returns whether the result is correct."""


async def rounds(plan: Plan) -> AsyncIterator[int]:
    """Yield the number of each round when it is due, or immediately if the round is late."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    for number in range(plan.rounds):
        await asyncio.sleep(max(0.0, began_s + number * plan.round_s - loop.time()))
        yield number


async def sent(plan: Plan, every: int, send: Send) -> Sent:
    """Send one message every `every` rounds, without waiting for the result of the previous message."""
    found = Sent()
    places = asyncio.Semaphore(AT_ONCE)

    async def send_one(number: int) -> None:
        try:
            async with asyncio.timeout(PATIENCE_S):
                if not await send(number):
                    found.wrong.append((number, "a wrong result"))
        except AgentBusError as error:
            found.errors.append((number, type(error).__name__))
        except Exception as error:  # The run continues, and reports the error at the end.
            found.wrong.append((number, repr(error)))
        finally:
            places.release()

    async with asyncio.TaskGroup() as group:
        async for place in rounds(plan):
            if place % every == 0:
                await places.acquire()
                group.create_task(send_one(found.count))
                found.count += 1
    return found


def senders(node: Node, me: int, members: int) -> dict[str, tuple[int, Send]]:
    """Return the interval in rounds and the send function for each kind of message.

    Questions and wishes go to each process in turn.
    """

    async def beat(number: int) -> bool:
        await node.publish(Beat(by=me, number=number))
        return True

    async def order(number: int) -> bool:
        return await node.publish(Order(by=me, number=number), durable=True, timeout_s=STORE_S) is not None

    async def ask(number: int, to: str) -> bool:
        question = Question(by=me, number=number)
        return (await node.request(question, Answer, to=to, timeout_s=TIMEOUT_S)).number == number

    async def wish(number: int) -> bool:
        to = f"answerer-{number % members}"
        async with node.stream(Wish(by=me, number=number), Answer, to=to, timeout_s=TIMEOUT_S) as answer:
            return [part.number async for part in answer] == list(range(PARTS))

    return {
        "live": (1, beat),
        "durable": (1, order),
        "requests": (1, lambda number: ask(number, f"answerer-{number % members}")),
        "failing": (3, lambda number: ask(number, "failing")),
        "parts": (3, wish),
    }


async def meet(node: Node, members: int) -> None:
    """Wait until every process has received all messages from this one.

    Messages arrive in order, so the reply to a final request shows that the earlier messages have arrived.
    """
    for member in range(members):
        while True:
            try:
                await node.request(Question(by=-1, number=0), Answer, to=f"answerer-{member}", timeout_s=TIMEOUT_S)
                break
            except AgentBusError as error:
                if not error.retryable:
                    raise
                await asyncio.sleep(0.1)

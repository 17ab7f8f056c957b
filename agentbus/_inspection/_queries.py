"""Send requests and collect replies as a plain NATS client.

Every wait has a deadline. At most `MAX_ANSWERS` replies and `MAX_BYTES` bytes are buffered.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, contextmanager
from math import inf

from .._concurrency._tasks import wait_for_event
from .._support._subjects import Subjects
from ..errors import DeadlineExceeded, NoResponders, Unauthorized
from ..transports._interface import Denial, Headers, Transport
from ..transports.nats._transport import NatsTransport
from ._chain_search import Chain
from ._discovery import Census

MAX_ANSWERS = 100_000
"""The maximum number of buffered replies."""
MAX_BYTES = 64 << 20
"""The maximum size of the buffered replies. The last reply may exceed it."""
QUIET_S = 0.3
"""Collecting ends when no reply has arrived for this many seconds."""
WAIT_LONGER = "Wait longer with --timeout"


class ResponseQueue:
    """A bounded queue of the unread replies to one request.

    Attributes:
        full: whether the queue has overflowed. All later replies were dropped.
    """

    def __init__(self) -> None:
        self._waiting: deque[tuple[bytes, Headers]] = deque()
        self._bytes = 0
        self._news = asyncio.Event()
        self.full = False

    def put(self, _subject: str, body: bytes, _reply: str, headers: Headers | None) -> None:
        """Receive a message from the transport."""
        self.full |= len(self._waiting) >= MAX_ANSWERS or self._bytes >= MAX_BYTES
        if not self.full:
            self._waiting.append((body, headers or {}))
            self._bytes += len(body)
        self._news.set()

    async def next(self, timeout_s: float) -> tuple[bytes, Headers] | None:
        """Return the next reply, or None after a timeout or an overflow."""
        if not self._waiting and not self.full:
            self._news.clear()
            await wait_for_event(self._news, timeout_s)
        if not self._waiting:
            return None
        answer = self._waiting.popleft()
        self._bytes -= len(answer[0])
        return answer


class CommandConnection:
    """A connected transport with an inbox subject for replies."""

    def __init__(self, transport: Transport, name: str, realm: str) -> None:
        self.transport = transport
        self.name = name
        self.election_deadline = -inf
        self._inbox = f"{Subjects(realm).realm}.in.{name}"
        self._requests = 0

    @property
    def next_inbox(self) -> str:
        """The reply subject of the next request."""
        return f"{self._inbox}.{self._requests + 1}"

    async def ask(
        self, subject: str, body: bytes, headers: Headers | None, *, timeout_s: float
    ) -> tuple[bytes, Headers]:
        """Return the body and headers of the first reply.

        Raises:
            NoResponders: the subject has no subscriber.
            DeadlineExceeded: no answer in time.
        """
        async with aclosing(self.answers(subject, body, headers, idle_s=timeout_s)) as answers:
            return await anext(answers)

    async def answers(
        self, subject: str, body: bytes, headers: Headers | None, *, idle_s: float, remedy: str = WAIT_LONGER
    ) -> AsyncGenerator[tuple[bytes, Headers]]:
        """Yield the body and headers of each reply, until the caller stops reading.

        `remedy` is appended to the message of a timeout error.

        Raises:
            NoResponders: the subject has no subscriber.
            Unauthorized: this identity may not publish to the subject.
            DeadlineExceeded: nothing arrived for `idle_s` seconds, or the queue overflowed.
        """
        with self._asked(subject, body, headers) as inbox:
            answer = await inbox.next(idle_s)
            if answer is None:
                raise DeadlineExceeded(f"no answer on {subject!r} within {idle_s:g} s. {remedy}")
            reply, reply_headers = answer
            if reply_headers.get("Status") == "401" and not reply:
                raise Unauthorized(reply_headers.get("Nats-Service-Error", f"this identity may not ask on {subject!r}"))
            if reply_headers.get("Status") == "503" and not reply:
                raise NoResponders(
                    f"there is no subscriber on {subject!r}. Check that the agent is running in this realm"
                )
            while answer is not None:
                yield answer
                answer = await inbox.next(idle_s)
        if inbox.full:
            raise DeadlineExceeded("the answer was cut off: its chunks arrived faster than they could be printed")
        raise unfinished(idle_s, remedy)

    async def collect(
        self,
        subject: str,
        body: bytes = b"",
        *,
        timeout_s: float,
        headers: Headers | None = None,
        census: Census | None = None,
        quiet_s: float | None = None,
        required: bool = False,
    ) -> list[bytes]:
        """Collect replies until none has arrived for `quiet_s` (by default `QUIET_S`), or until the timeout.

        Args:
            census: counts the replies to a request to all agents. While replies are missing, each new reply restarts
                the timeout.
            required: whether a denied request raises `Unauthorized` even if the connection has no identity. Otherwise,
                such a denial looks like a timeout.

        Raises:
            Unauthorized: this identity may not publish to the subject.
        """
        if required and isinstance(self.transport, NatsTransport):
            self.transport.expect_denial(subject, self.next_inbox)
        answers = await self._gather(subject, body, timeout_s, census, quiet_s, headers)
        for _, reply_headers in answers:
            if isinstance(reply_headers, Denial):
                raise Unauthorized(
                    f"{reply_headers.get('Nats-Service-Error', subject).rstrip('.')}. Use an operator's identity"
                )
        return [body for body, headers in answers if "Status" not in headers]

    async def _gather(
        self,
        subject: str,
        body: bytes,
        timeout_s: float,
        census: Census | None,
        quiet_s: float | None = None,
        headers: Headers | None = None,
    ) -> list[tuple[bytes, Headers]]:
        loop = asyncio.get_running_loop()
        answers: list[tuple[bytes, Headers]] = []
        deadline = loop.time() + timeout_s
        with self._asked(subject, body, headers) as inbox:
            while len(answers) < MAX_ANSWERS and not (answers and "Status" in answers[-1][1]):
                more = census is not None and not census.complete
                left_s = timeout_s if more else deadline - loop.time()
                answer = await inbox.next(min(left_s, quiet_s or QUIET_S) if answers and not more else left_s)
                if answer is None:
                    break  # On a timeout, return what has arrived.
                answers.append(answer)
                if census is not None:
                    census.add(answer[0])
        return answers

    @contextmanager
    def _asked(self, subject: str, body: bytes, headers: Headers | None) -> Generator[ResponseQueue]:
        """Send a request, and queue its replies until the block ends."""
        reply = self.next_inbox
        self._requests += 1
        inbox = ResponseQueue()
        subscription = self.transport.subscribe(reply, inbox.put)
        try:
            self.transport.send(subject, body, reply, headers)
            yield inbox
        finally:
            subscription.unsubscribe()


def unfinished(idle_s: float, remedy: str) -> DeadlineExceeded:
    """Return the error for a streaming reply that started and then stalled for `idle_s` seconds."""
    return DeadlineExceeded(f"the answer has not ended, and nothing more came for {idle_s:g} s. {remedy}")


async def find_chain(link: CommandConnection, realm: str, message_id: str, timeout_s: float) -> Chain:
    """Ask all nodes for the chain that a message belongs to."""
    chain, subject = Chain(message_id), Subjects(realm).why()
    while questions := chain.questions():
        for replies in await asyncio.gather(*(link.collect(subject, each, timeout_s=timeout_s) for each in questions)):
            chain.take(replies)
    return chain

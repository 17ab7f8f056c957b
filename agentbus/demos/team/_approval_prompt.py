"""Ask the person at the terminal to approve the team's spending, and approve automatically if nobody answers."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass

from agentbus import Context
from agentbus.conversations.tools._codec import ToolApproval
from agentbus.security import KeyPair
from agentbus.security.approvals import (
    AnswerReply,
    AnswerRequest,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)

PATIENCE_S = 8.0
"""Seconds that a person at a terminal has to answer."""
ALONE_S = 2.0
"""Seconds until the demo answers by itself when there is no terminal."""

LOOKS, LOOK_S = 30, 0.1
"""How many times to poll for a pending call, and the seconds between two polls."""


@dataclass(frozen=True, slots=True)
class ApprovalQuestion:
    """The question that is currently shown.

    Attributes:
        text: the question.
        until_s: when the demo answers by itself, by the event loop's clock.
    """

    text: str
    until_s: float


def desk_of(worker: str) -> str:
    """Return the name of the agent that holds a worker's pending approvals."""
    return f"{worker}-approvals"


class TerminalApprover:
    """Asks the user about pending tool calls, and signs the answers.

    Args:
        tell: receives each question as a line.

    Attributes:
        key: the public key, which the approval agents trust.
        question: the current question, if any.
        there: whether there is a terminal.
    """

    def __init__(self, tell: Callable[[str], object]) -> None:
        self._pair = KeyPair.create()
        self._tell = tell
        self._pressed: asyncio.Future[bool] | None = None
        self._one = asyncio.Lock()  # Only one question is shown at a time.
        self.key = self._pair.public
        self.question: ApprovalQuestion | None = None
        self.there = False

    @contextmanager
    def at_terminal(self) -> Generator[None]:
        """Read single key presses from the terminal, if there is one, until the context ends."""
        import termios
        import tty

        file, loop = 0, asyncio.get_running_loop()
        self.there = os.isatty(file) and os.tcgetpgrp(file) == os.getpgrp()
        if not self.there:
            yield
            return
        before = termios.tcgetattr(file)
        tty.setcbreak(file)
        loop.add_reader(file, self._read, file)
        try:
            yield
        finally:
            loop.remove_reader(file)
            termios.tcsetattr(file, termios.TCSADRAIN, before)

    def _read(self, file: int) -> None:
        keys = os.read(file, 64).decode("ascii", "replace").lower()
        for key in keys:
            if key in "yn" and self._pressed is not None and not self._pressed.done():
                self._pressed.set_result(key == "y")

    async def answer(self, ctx: Context, worker: str) -> str:
        """Ask about a worker's pending call and send the answer. Return a description of the decision."""
        desk = desk_of(worker)
        async with self._one:
            for _ in range(LOOKS):  # The worker announces its call just before the call is pending.
                waiting = await ctx.request(WaitingRequest(), WaitingReply, to=desk)
                if waiting.calls:
                    return await self._answer(ctx, desk, waiting)
                await asyncio.sleep(LOOK_S)
        return "the order does not wait any more"

    async def _answer(self, ctx: Context, desk: str, waiting: WaitingReply) -> str:
        call = waiting.calls[0]
        order = ToolApproval.FromString(call.payload).arguments
        euros = int(order["cents"]) / 100
        approved, reason = await self._decide(f"May {call.agent} order {order['item']} for {euros:.2f} euros?")
        answer = answer_to(
            waiting,
            call,
            approved=approved,
            reason=reason,
            at_us=int(ctx.clock() * 1e6),
            payload_sha256=hashlib.sha256(call.payload).digest(),
        )
        request = AnswerRequest(signed=signed_answer(answer, self._pair), key=self._pair.key)
        reply = await ctx.request(request, AnswerReply, to=desk)
        return reply.text or reason

    async def _decide(self, text: str) -> tuple[bool, str]:
        wait_s = PATIENCE_S if self.there else ALONE_S
        loop = asyncio.get_running_loop()
        self._pressed = loop.create_future()
        self.question = ApprovalQuestion(text, loop.time() + wait_s)
        self._tell(text)
        try:
            async with asyncio.timeout(wait_s):
                approved = await self._pressed
            return approved, "you say yes" if approved else "you say no"
        except TimeoutError:
            return True, "there is no answer, so the demo approves"
        finally:
            self.question = None

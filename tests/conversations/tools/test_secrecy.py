"""A tool that takes a secret: no log has it, wherever the call fails, on this node or on another."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from pydantic import SecretStr
from structlog.testing import capture_logs

from agentbus import Agent, Node
from agentbus.approvals import Question, Settle
from agentbus.conversations._chat_types import Call
from agentbus.conversations.tools import find, tool, toolbox
from agentbus.errors import Refused

from .world import Talker

WORD = "hunter2"


def failing(error: type[Exception], word: SecretStr) -> str:
    """Fails with the secret in its text, and in that of its cause."""
    try:
        raise KeyError(word.get_secret_value())
    except KeyError as cause:
        raise error(f"wrong: {word.get_secret_value()}") from cause


class Clerk(Agent):
    """Keeps a safe."""

    @tool
    async def login(self, word: SecretStr) -> str:
        """Fails as a program does."""
        return failing(ValueError, word)

    @tool
    def enter(self, word: SecretStr) -> str:
        """Fails in a thread."""
        return failing(ValueError, word)

    @tool
    async def ask(self, words: list[SecretStr]) -> str:
        """Fails as an agent does that refuses."""
        return failing(Refused, words[0])

    @tool(approval="safe", when=lambda call: int(call.word.get_secret_value()) > 3)
    async def open(self, word: SecretStr) -> str:
        """Needs an approval, and can't tell whether."""
        return word.get_secret_value()


class Desk(Agent):
    """Refuses each call, and repeats what it was asked."""

    def ask_approval(self, question: Question, settle: Settle) -> Callable[[], None]:
        settle(Refused(f"no: {WORD}"))
        return lambda: None


CALLS = [
    ("login", '{"word": "hunter2"}'),
    ("enter", '{"word": "hunter2"}'),
    ("ask", '{"words": ["hunter2"]}'),
    ("open", '{"word": "hunter2"}'),
]


@pytest.mark.parametrize(("name", "arguments"), CALLS)
@pytest.mark.parametrize("remote", [False, True])
async def test_a_failing_call_with_a_secret_is_logged_without_it(name: str, arguments: str, remote: bool) -> None:
    talker, clerk = Talker(), Clerk()
    with capture_logs() as logs:
        async with (
            Node("memory://secrecy", agents=[talker, Desk()]),
            Node("memory://secrecy", agents=[clerk, Desk()]),
        ):
            tools = await find(talker.ctx, f"clerk {name}") if remote else [getattr(clerk, name)]
            box = await toolbox(talker.ctx, tools)
            answer = await box.call(Call("1", name, arguments), talker.ctx)
    assert WORD in answer, "the model reads what went wrong"
    assert any(str(entry.get("error")).endswith("(secret)") for entry in logs)
    assert WORD not in repr(logs)

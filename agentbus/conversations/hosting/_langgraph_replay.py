# pyright: reportUnknownMemberType=false
"""Replays a node's model answers when LangGraph runs the node again.

LangGraph resumes a node from its first line. A model would then write a new draft, which no approver has seen, or ask
for other tool calls. So the answers of each run of a node are recorded (see `_langgraph_attempt`).

A repeated call gets the answer to the same prompt. If the prompt has changed, for example because it contains the time,
the call gets the next unused answer that was given after the same number of interrupts. Concurrent calls may finish in
another order, and some calls cannot be recorded, so `_langgraph_interrupts` checks their result.

The models' public methods are wrapped, so a replayed call is neither charged nor streamed to the caller. The
wrappers change nothing for calls outside a hosted graph. LangChain's hooks cannot replace them: its cache misses
``stream`` and models with ``cache=False``, and ``wrap_model_call`` reaches only the model of a ``create_agent``.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Generator, Iterator
from contextlib import aclosing, closing, contextmanager
from contextvars import ContextVar
from copy import deepcopy
from dataclasses import dataclass, field
from functools import wraps
from hashlib import sha256
from threading import current_thread, main_thread
from typing import Any

from langchain_core.language_models import BaseChatModel, BaseLLM
from langchain_core.messages import BaseMessage, messages_from_dict
from langchain_core.runnables import ensure_config
from pydantic_core import to_jsonable_python

from ._langchain_events import prompt_value, with_events
from ._turn import CURRENT

ANSWERS = "__agentbus_answers"
"""The key of the `NodeAttempt` in the configuration of a node."""

_in_model_call = ContextVar("in_model_call", default=False)
"""Whether a recorded call is running. The calls that it makes itself are not repeated, so they are not recorded."""


@dataclass(slots=True)
class RecordedAnswer:
    """The answer to one model call, as JSON values.

    Attributes:
        prompt: A digest of the prompt.
        interrupts: The number of interrupts that the node had passed before the call.
        contents: The content of the answer, or of each chunk of a stream.
        fields: The other fields of the messages, by position. They are left out while they stay the same.
        failed: Whether the call has raised an error.
        running: Whether the call is waiting for the model.
    """

    prompt: str
    interrupts: int
    contents: list[Any] = field(default_factory=list[Any])
    fields: dict[str, Any] = field(default_factory=dict[str, Any])
    failed: bool = False
    running: bool = False

    def add(self, part: BaseMessage | str) -> None:
        """Record the answer or its next chunk."""
        if isinstance(part, str):
            self.contents.append(part)
            return
        fields = to_jsonable_python(dict(part), fallback=str, bytes_mode="base64")
        content = fields.pop("content")
        fields = {name: value for name, value in fields.items() if value}
        if fields != next(reversed(self.fields.values()), None):
            self.fields[str(len(self.contents))] = fields
        self.contents.append(content)

    @property
    def calls_tools(self) -> bool:
        return any("tool_calls" in each or "tool_call_chunks" in each for each in self.fields.values())

    def parts(self) -> Iterator[BaseMessage | str]:
        """Yield copies of the recorded parts."""
        fields: dict[str, Any] = {}
        for position, content in enumerate(self.contents):
            fields = self.fields.get(str(position), fields)
            data = deepcopy({**fields, "content": content})
            yield messages_from_dict([{"type": fields["type"], "data": data}])[0] if fields else content

    @contextmanager
    def calling(self) -> Generator[None]:
        """Enclose the code that calls the model."""
        token = _in_model_call.set(True)
        self.running = True
        try:
            yield
        except BaseException:
            self.contents = []
            self.fields = {}
            self.failed = True
            raise
        finally:
            self.running = False
            _in_model_call.reset(token)


@dataclass(slots=True)
class UntracedCalls:
    """Counts the model calls in threads without context variables, which may belong to any node of the process."""

    calls: int = 0


UNTRACED = UntracedCalls()


def _answer_for(prompt: Any, given: Any) -> RecordedAnswer | None:
    """Return the record of a model call, or None if the call is not recorded."""
    for config in () if _in_model_call.get() else (ensure_config(), ensure_config(given)):
        if attempt := config.get("configurable", {}).get(ANSWERS):
            messages = [(each.type, each.content) for each in prompt_value(prompt).to_messages()]
            return attempt.answer_to(sha256(ascii(messages).encode()).hexdigest()[:16])
    _note_unrecorded()
    return None


def _note_unrecorded() -> None:
    if _in_model_call.get():
        return
    if attempt := ensure_config().get("configurable", {}).get(ANSWERS):
        attempt.has_unrecorded = True
    elif CURRENT.get() is None and current_thread() is not main_thread():
        UNTRACED.calls += 1


def _wrap_generate(kind: Any) -> None:
    generate = kind.generate
    agenerate = kind.agenerate

    @wraps(generate)
    def blocking(*args: Any, **options: Any) -> Any:
        _note_unrecorded()
        return generate(*args, **options)

    @wraps(agenerate)
    async def awaiting(*args: Any, **options: Any) -> Any:
        _note_unrecorded()
        return await agenerate(*args, **options)

    kind.generate = blocking
    kind.agenerate = awaiting


def _wrap_invoke(kind: Any) -> None:
    invoke = kind.invoke
    ainvoke = kind.ainvoke

    @wraps(invoke)
    def blocking(self: Any, input: Any, config: Any = None, **options: Any) -> Any:  # noqa: A002
        if (answer := _answer_for(input, config)) is None:
            return invoke(self, input, config, **options)
        if answer.contents:
            return next(answer.parts())
        with answer.calling():
            answer.add(result := invoke(self, input, config, **options))
        return result

    @wraps(ainvoke)
    async def awaiting(self: Any, input: Any, config: Any = None, **options: Any) -> Any:  # noqa: A002
        if (answer := _answer_for(input, config)) is None:
            return await ainvoke(self, input, config, **options)
        if answer.contents:
            return [each async for each in with_events(answer.parts(), self, input, config)][0]  # noqa: RUF015
        with answer.calling():
            answer.add(result := await ainvoke(self, input, config, **options))
        return result

    kind.invoke = blocking
    kind.ainvoke = awaiting


def _wrap_stream(kind: Any, name: str, recorded: Any) -> None:
    stream = getattr(kind, name)

    @wraps(stream)
    def streaming(self: Any, input: Any, config: Any = None, **options: Any) -> Any:  # noqa: A002
        answer = _answer_for(input, config)
        chunks = stream(self, input, config, **options)
        if answer is not None and answer.contents:
            return with_events(answer.parts(), self, input, config) if name == "astream" else answer.parts()
        return chunks if answer is None else recorded(answer, chunks)

    setattr(kind, name, streaming)


def _recorded_stream(answer: RecordedAnswer, chunks: Any) -> Iterator[Any]:
    with closing(chunks):
        while True:
            with answer.calling():
                if (chunk := next(chunks, None)) is None:
                    return
            answer.add(chunk)
            yield chunk


async def _recorded_astream(answer: RecordedAnswer, chunks: Any) -> AsyncIterator[Any]:
    async with aclosing(chunks):
        while True:
            with answer.calling():
                if (chunk := await anext(chunks, None)) is None:
                    return
            answer.add(chunk)
            yield chunk


for _kind in (BaseChatModel, BaseLLM):
    _wrap_generate(_kind)
    _wrap_invoke(_kind)
    _wrap_stream(_kind, "stream", _recorded_stream)
    _wrap_stream(_kind, "astream", _recorded_astream)

"""`@tool`: marks what a language model may call."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing
from functools import partial
from types import FrameType
from typing import Any, TypeVar, cast, overload

from ...agents._agent import Agent
from ...agents._behavior_specs import AT_ONCE
from ...agents._context import Context
from ...agents._decorator_validation import check_approval
from ...agents._decorators import rpc
from ...agents._registration import BRINGS, NEEDS, Rpc
from ...errors import DefinitionError, SchemaMismatch
from ._approvals import Approval, together
from ._codec import LONGEST_S, CallTool, FindTools, FoundTools, ToolResult, encode
from ._function_tool import FunctionTool
from ._tool_spec import MARK, TIMEOUT_S, Marked, described, marked

_WORD = re.compile(r"[^\W_]+")


F = TypeVar("F", bound=Callable[..., Any])


@overload
def tool(function: F, /) -> F: ...
@overload
def tool(
    *,
    tags: Iterable[str] = (),
    timeout_s: float = TIMEOUT_S,
    approval: str = "",
    when: Callable[[Any], object] | None = None,
) -> Callable[[F], F]: ...
def tool(
    function: Any = None,
    /,
    *,
    tags: Iterable[str] = (),
    timeout_s: float = TIMEOUT_S,
    approval: str = "",
    when: Callable[[Any], object] | None = None,
) -> Any:
    """Marks a method that language models may call: those of its own agent, by ``tools=[self.name]``, and those of
    other agents, which find it on the bus. It stays a method.

    Its docstring tells the model what it does, and what its arguments are, in Google, NumPy or Sphinx style. The model
    gives all arguments except for one of the type `Context`. The limits and defaults of pydantic's ``Field`` apply to
    calls by models. The method returns text, or anything that JSON can say: numbers, dataclasses, messages. A method
    that is not async runs in a thread. Nothing can interrupt it there: it goes on when its time is over. Up to 64 calls
    by other agents run at once.

    Args:
        function: the method, where the decorator is written without brackets.
        tags: words by which other agents find the tool, beside those of its name and description.
        timeout_s: the longest time of a call, seconds. The time in which people are asked does not count, also if
            another agent that the tool has called asks them.
        approval: a name such as ``"spending"``, or `two_of` several: each call by a model waits until a person who may
            approve that has agreed. The node must host `agentbus.security.approvals.Approvals`. Calls by your own code
            do not wait.
        when: returns whether a call needs the approval, ``lambda call: call.cents > 10_000`` say; `call` has the
            arguments by name. If it raises, the call needs it.

    Raises:
        DefinitionError: a model can't call the method; the text says what to write.
    """
    if function is None:
        words = _checked_tags(tags)
        if isinstance(timeout_s, bool) or not isinstance(timeout_s, int | float) or not 0 < timeout_s <= LONGEST_S:  # pyright: ignore[reportUnnecessaryIsInstance]
            raise DefinitionError(f"@tool(timeout_s={timeout_s!r}): use a number of seconds above 0, up to a day")
        check_approval("@tool", approval, when)
        needed = Approval(approval, when) if approval else None
        return partial(_mark, tags=words, timeout_s=float(timeout_s), approval=needed)
    return _mark(function)


def _checked_tags(tags: object) -> tuple[str, ...]:
    if isinstance(tags, str) or not isinstance(tags, Iterable):
        raise DefinitionError(f"@tool(tags={tags!r}): write tags=[{str(tags)!r}]")
    words = tuple(cast("Iterable[Any]", tags))
    if not all(isinstance(word, str) for word in words):
        raise DefinitionError(f"@tool(tags={words!r}): use words, such as tags=['books']")
    return words


def _mark(function: F, tags: tuple[str, ...] = (), timeout_s: float = TIMEOUT_S, approval: Approval | None = None) -> F:
    if isinstance(function, Rpc):
        raise DefinitionError(f"@tool at {function.__name__}: it is an @rpc already: write two methods")
    if not inspect.isfunction(function):
        raise DefinitionError(f"@tool at {function!r}: write it above a method, `async def name(self, ...)`")
    # The annotations may name classes of the scopes around the function.
    names: dict[str, Any] = {}
    frame: FrameType | None = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
    while frame is not None and frame.f_code.co_name != "<module>":
        if frame.f_globals is function.__globals__:
            names = {**frame.f_locals, **names}
        frame = frame.f_back
    scope = function.__qualname__.rpartition(".")[0]
    method = bool(scope) and not scope.endswith("<locals>")
    setattr(function, MARK, described(function, tags, timeout_s, approval, method=method, names=names))
    if method:
        setattr(function, BRINGS, BEHAVIORS)
    if approval is not None:
        setattr(function, NEEDS, approval.name)
    return cast("F", function)


@rpc(FindTools, FoundTools, concurrency=AT_ONCE)
async def find_tools(self: Agent, asked: FindTools, ctx: Context) -> FoundTools:
    """Tells other agents of this agent's tools."""
    about = f"{ctx.me} {self.description}"
    fitting = (tool for tool in tools_of(self) if fits(asked.text, about, tool.marked))
    return FoundTools(tools=[encode(tool.offer, _longest_s(tool.marked)) for tool in fitting])


def _last(parts: Sequence[ToolResult]) -> ToolResult:
    return parts[-1]


@rpc(CallTool, ToolResult, concurrency=AT_ONCE, join=_last)
async def call_tool(self: Agent, call: CallTool, ctx: Context) -> AsyncIterator[ToolResult]:
    """Calls one of this agent's tools for another agent."""
    found = next((tool for tool in tools_of(self) if tool.offer.name == call.name), None)
    if found is None:
        raise SchemaMismatch(f"agent {ctx.me!r} has no tool {call.name!r}")
    session = f"{ctx.sender}/{call.session}" if call.session else ""
    async with aclosing(together(session, [found.call(call.arguments, ctx)])) as pieces:
        async for piece in pieces:
            yield ToolResult(waits_for=piece) if isinstance(piece, str) else ToolResult(text=piece[0])


def _longest_s(tool: Marked) -> float:
    """Seconds that a call may take. A person may take any time until the turn's deadline."""
    return tool.timeout_s if tool.approval is None else LONGEST_S


def tools_of(agent: Agent) -> Iterator[FunctionTool]:
    """The agent's methods that are marked with `@tool`, base classes' first."""
    for name in dict.fromkeys(name for base in reversed(type(agent).__mro__) for name in vars(base)):
        member = inspect.getattr_static(type(agent), name)
        told = marked(member) if inspect.isfunction(member) else None
        if told is not None:
            yield FunctionTool(getattr(agent, name), told)


def fits(text: str, agent: str, tool: Marked) -> bool:
    """Whether each word of the text begins a word of the tool's name, tags or description, or of `agent`, what is said
    of its agent."""
    there = _words(" ".join((agent, tool.offer.name, *tool.tags, tool.offer.description)))
    return all(any(word.startswith(wanted) for word in there) for wanted in _words(text))


def _words(text: str) -> set[str]:
    return {word.lower() for word in _WORD.findall(text)}


BEHAVIORS: dict[str, Rpc[Any, Any]] = {"find_tools": find_tools, "call_tool": call_tool}

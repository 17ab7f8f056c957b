"""`@tool`: marks what a language model may call."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterable
from functools import partial
from types import FrameType
from typing import Any, TypeVar, cast, overload

from ...agents._decorator_validation import check_approval
from ...agents._registration import BRINGS, NEEDS, Rpc
from ...errors import DefinitionError
from ._approvals import Approval
from ._codec import LONGEST_S
from ._tool_endpoints import BEHAVIORS
from ._tool_spec import MARK, TIMEOUT_S, described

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

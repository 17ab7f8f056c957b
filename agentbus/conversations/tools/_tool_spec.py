"""Builds the specification of a tool from the signature and docstring of a function.

`@tool` stores the specification on the function. For other functions, it is built on demand.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from inspect import cleandoc
from textwrap import dedent
from typing import Any

from ...errors import DefinitionError
from .._chat_types import ToolDefinition
from ._argument_schema import Arguments, output_schema
from ._codec import NAME, ToolOffer
from ._tool_call_approval import ApprovalRule

_TITLES = "(?:Args|Arguments|Parameters|Params|Keyword Args|Keyword Arguments|Other Parameters)"
_INDENTED = r"(?:\n(?:[ \t].*)?$)*"
"""All following lines that are indented or empty."""
_GOOGLE = re.compile(rf"^{_TITLES}:[ \t]*$({_INDENTED})\n?", re.MULTILINE)
_GOOGLE_ENTRY = re.compile(rf"^\*{{0,2}}(\w+)(?:[ \t]*\(.*?\))?[ \t]*:(.*{_INDENTED})", re.MULTILINE)
_NUMPY = re.compile(rf"^{_TITLES}[ \t]*\n-{{3,}}[ \t]*$((?:\n(?!.+\n-{{3,}}).*)*)\n?", re.MULTILINE)
_NUMPY_ENTRY = re.compile(rf"^(\w+(?:,[ \t]*\w+)*)[ \t]*(?::.*)?$({_INDENTED})", re.MULTILINE)
_SPHINX = re.compile(
    rf"^:(?:param|parameter|arg|argument|key|keyword) (?:[^:\n]* )?(\w+):(.*{_INDENTED})\n?", re.MULTILINE
)
_SPHINX_TYPE = re.compile(rf"^:type \w+:.*{_INDENTED}\n?", re.MULTILINE)


TIMEOUT_S = 60.0
"""The default timeout of a tool call."""
MARK = "__agentbus_tool__"
"""The function attribute that holds the `ToolSpec`."""


@dataclass(frozen=True, slots=True)
class ToolSpec:
    """The specification of a function as a tool.

    Attributes:
        offer: The definition that is sent to the model.
        arguments: Validates the arguments that the model wrote.
        tags: Words by which other agents find the tool.
        timeout_s: The timeout of a call, excluding the time spent waiting for approvals.
        approval: The approval that a call requires, or None.
        served: The definition that is sent to other agents, if it has more than `offer`.
    """

    offer: ToolDefinition
    arguments: Arguments
    tags: tuple[str, ...] = ()
    timeout_s: float = TIMEOUT_S
    approval: ApprovalRule | None = None
    served: ToolOffer | None = None

    @property
    def hints(self) -> Mapping[str, Any]:
        """The tool's annotations, such as ``idempotentHint``."""
        return {} if self.served is None else self.served.annotations


def described(
    function: Callable[..., Any],
    tags: tuple[str, ...] = (),
    timeout_s: float = TIMEOUT_S,
    approval: ApprovalRule | None = None,
    *,
    method: bool = False,
    names: Mapping[str, Any] | None = None,
    annotations: Mapping[str, Any] | None = None,
) -> ToolSpec:
    """Build the specification of a function. See `Arguments` for `method` and `names`. Raises `DefinitionError`."""
    name = getattr(function, "__name__", "")
    where = f"tool {getattr(function, '__qualname__', repr(function))}"
    if not NAME.fullmatch(name):
        raise DefinitionError(
            f"{where}: models call a tool by name. Use a function with a name of up to 64 ASCII letters"
        )
    if inspect.isasyncgenfunction(function) or inspect.isgeneratorfunction(function):
        raise DefinitionError(f"{where} has a `yield`, but a model reads one result. Return a list")
    text, arguments = read_docstring(function.__doc__ or "")
    if not text:
        raise DefinitionError(f"{where} has no description for the model. Write a docstring that says what it does")
    taken = Arguments(function, method=method, described=arguments, names=names)
    offer = ToolDefinition(name, text, taken.schema)
    served = ToolOffer(
        name, text, taken.schema, annotations or {}, output_schema(function, names or {}) if method else None
    )
    return ToolSpec(offer, taken, tags, timeout_s, approval, served)


def marked(member: object) -> ToolSpec | None:
    """Return the specification that `@tool` stored on a function or method, or None if there is none."""
    found = getattr(member, MARK, None)
    return found if isinstance(found, ToolSpec) else None


def read_docstring(text: str) -> tuple[str, dict[str, str]]:
    """Split a Google, NumPy or Sphinx docstring into the description of the function and of each argument.

    All other text must reach the model as it was written, because stored recordings are matched by it. A docstring
    parser such as griffe cannot restore that text, so it would not replace the patterns.
    """
    text = cleandoc(text)
    entries: list[tuple[str, str]] = _SPHINX.findall(text)
    for section, entry in ((_GOOGLE, _GOOGLE_ENTRY), (_NUMPY, _NUMPY_ENTRY)):
        for body in section.findall(text):
            entries += entry.findall(dedent(body))
    for pattern in (_GOOGLE, _NUMPY, _SPHINX, _SPHINX_TYPE):
        text = pattern.sub("", text)
    arguments = {name.strip(): " ".join(words.split()) for names, words in entries for name in names.split(",")}
    return text.strip(), arguments

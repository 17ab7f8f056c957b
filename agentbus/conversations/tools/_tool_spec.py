"""What a model may know of a function: kept in the function itself by `@tool`, or made of it when it is needed."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from inspect import cleandoc
from textwrap import dedent
from typing import Any

from ...errors import DefinitionError
from .._chat_values import Offer
from ._approvals import Approval
from ._argument_schema import Arguments
from ._codec import NAME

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
"""Seconds that a call may take unless the tool says otherwise."""
MARK = "__agentbus_tool__"
"""The attribute of a function that keeps it."""


@dataclass(frozen=True, slots=True)
class Marked:
    """What a model may know of a function.

    Attributes:
        offer: as a model sees it.
        arguments: checks what a model wrote.
        tags: words by which other agents find it.
        timeout_s: the longest time of a call, seconds, without the time in which people are asked.
        approval: what people have to agree to before a call; None for nothing.
    """

    offer: Offer
    arguments: Arguments
    tags: tuple[str, ...] = ()
    timeout_s: float = TIMEOUT_S
    approval: Approval | None = None


def described(
    function: Callable[..., Any],
    tags: tuple[str, ...] = (),
    timeout_s: float = TIMEOUT_S,
    approval: Approval | None = None,
    *,
    method: bool = False,
    names: Mapping[str, Any] | None = None,
) -> Marked:
    """What a model may know of a function; for the arguments see `Arguments`. Raises `DefinitionError`."""
    name = getattr(function, "__name__", "")
    where = f"tool {getattr(function, '__qualname__', repr(function))}"
    if not NAME.fullmatch(name):
        raise DefinitionError(f"{where}: models call it by name: write a function with one, of up to 64 ASCII letters")
    if inspect.isasyncgenfunction(function) or inspect.isgeneratorfunction(function):
        raise DefinitionError(f"{where}: it has a `yield`, and a model reads one result: return a list")
    text, arguments = read_docstring(function.__doc__ or "")
    if not text:
        raise DefinitionError(f"{where}: a model chooses by the description: write a docstring that says what it does")
    taken = Arguments(function, method=method, described=arguments, names=names)
    return Marked(Offer(name, text, taken.schema), taken, tags, timeout_s, approval)


def marked(member: object) -> Marked | None:
    """What `@tool` has noted of a function or method; None if it is not marked."""
    found = getattr(member, MARK, None)
    return found if isinstance(found, Marked) else None


def read_docstring(text: str) -> tuple[str, dict[str, str]]:
    """The description without the sections about arguments, and the description of each argument by name."""
    text = cleandoc(text)
    entries: list[tuple[str, str]] = _SPHINX.findall(text)
    for section, entry in ((_GOOGLE, _GOOGLE_ENTRY), (_NUMPY, _NUMPY_ENTRY)):
        for body in section.findall(text):
            entries += entry.findall(dedent(body))
    for pattern in (_GOOGLE, _NUMPY, _SPHINX, _SPHINX_TYPE):
        text = pattern.sub("", text)
    arguments = {name.strip(): " ".join(words.split()) for names, words in entries for name in names.split(",")}
    return text.strip(), arguments

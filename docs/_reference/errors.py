"""errors.md: each error with its code, whether a retry can help, its cause and a remedy."""

from __future__ import annotations

from collections.abc import Iterator

from agentbus import errors
from agentbus.errors import FINER, TRAVELLING, AgentBusError

from .api import Unclear, found, sections
from .markdown import code, table, text

HEAD = ("error", "code", "retry", "cause", "remedy")
GROUPS = {
    errors.ConfigurationError: "Configuration errors",
    errors.ConnectionFailed: "Connection errors",
    errors.RequestFailed: "Requests and jobs",
    AgentBusError: "Other errors",
}
"""The headings, and the class whose errors are below each."""
INTRO = """\
All errors are in `agentbus.errors` and derive from `AgentBusError`.

* **code** is the HTTP-like status that a plain NATS client receives in `Nats-Service-Error-Code`.
* **retry** is the value of `error.retryable`, which is true if the same call may succeed later. Your own error
  classes can set `retryable` as a class attribute.

A handler's error keeps its type on the way to the caller if it is, or derives from, one of these classes: {travelling}.
Every other exception arrives as `HandlerFailed`, with its name in `error_type` and its text in `text`.
All errors keep their `retryable` value."""


def kinds() -> list[type[AgentBusError]]:
    """All errors, in the order of the module."""
    return [
        kind
        for kind in vars(errors).values()
        if isinstance(kind, type) and issubclass(kind, AgentBusError) and kind.__module__ == errors.__name__
    ]


def group(kind: type[AgentBusError]) -> type[AgentBusError]:
    """Under which heading an error stands."""
    return next(base for base in GROUPS if issubclass(kind, base))


def row(kind: type[AgentBusError]) -> tuple[str, ...]:
    """An error's line. Raises `Unclear` when it has no remedy."""
    read = sections(found(errors.__name__, kind.__name__)[0])
    if not read.get("remedy"):
        raise Unclear(f"agentbus.errors.{kind.__name__}: its docstring lacks a section `Remedy:`")
    fields = ", ".join(f"`{item.name}`" for item in read.get("attributes", ()))
    cause = text(read["text"]) + (f" Attributes: {fields}." if fields else "")
    return (code(kind.__name__), str(kind.code), "yes" if kind.retryable else "no", cause, text(read["remedy"]))


def page() -> Iterator[str]:
    """The page as blocks."""
    yield "# Errors"
    yield INTRO.format(
        travelling=", ".join(
            f"`{name}`" for name in sorted({*TRAVELLING, *FINER, "TurnCancelled"}) if name != "HandlerFailed"
        )
    )
    for base, title in GROUPS.items():
        yield f"## {title}"
        if base is not AgentBusError:
            said = sections(found(errors.__name__, base.__name__)[0])["text"]
            yield f"These errors derive from `{base.__name__}`. {text(said)}"
        yield table(HEAD, [row(kind) for kind in kinds() if kind not in GROUPS and group(kind) is base])

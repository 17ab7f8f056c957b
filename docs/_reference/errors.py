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
SPECIAL_CASES = """\
The [guide to failures](../guides/failures.md#outages-refusals-and-bugs) explains the three classes of exceptions.

* The recognized database drivers are psycopg, asyncpg, sqlite3, PyMySQL, aiomysql, asyncmy, MySQL Connector, PyMongo
  and redis, also inside SQLAlchemy.
* AWS's throttling errors are outages, and so are gRPC's `UNAVAILABLE`, `DEADLINE_EXCEEDED`, `RESOURCE_EXHAUSTED`,
  `ABORTED` and `INTERNAL`. Codes that correspond to a 4xx status are plain bugs, and the rest are unrecognized errors.
* With requests and urllib, 401 and 403 are retried like outages, because their errors inherit from `OSError`.
* An exception that is raised `from` an outage is an outage, unless it is an agentbus error such as `Refused`. The rules
  for HTTP statuses also apply to an exception that is raised `from` the client's error.
* The `ExceptionGroup` of a `TaskGroup` is an outage if all its members are. A group is always logged as an error.
* A durable handler's own `OSError`, such as a missing file or a full disk, is retried like an outage. If the same error
  occurs in an agent that the handler calls, it counts as a bug.
* psycopg gives no error code for a rejected login. If PostgreSQL's messages are not in English, or psycopg's pool
  reports only a timeout, a wrong password is therefore retried like an outage. It is still logged as an error.
* A write in a transaction that your own code has made read-only looks like a failover, and is retried like an outage.
* In an event handler or a timer, `Unauthorized` is a bug if the broker has denied access to a bucket or a stream.
* In a request handler, agentbus errors such as `SchemaMismatch` count as refusals, because the caller receives them.
  `ConfigurationError`, `PayloadTooLarge`, `HopLimitExceeded` and `NotSharing` remain bugs.
* The `retry` middleware repeats a handler only after a `retryable` agentbus error, and not after `Closed` or a
  library's error. It follows `Retry-After` up to its longest delay.
* A dead letter is logged as a warning, whatever its cause. An entity also warns while a retry blocks a key."""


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
    yield "## Special cases of outages, refusals and bugs"
    yield SPECIAL_CASES

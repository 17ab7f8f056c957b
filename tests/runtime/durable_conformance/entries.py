"""All cells whose outcome differs from the expected outcome of their column.

An entry states today's outcome, so a fix makes the entry's cells fail until you remove them from this list.
"""

from dataclasses import dataclass

from . import columns
from .columns import Column, Outcome
from .kinds import (
    CALLS,
    ENTITY_REQUEST,
    EVENT,
    EVENTS,
    HANDLERS,
    IDEMPOTENT_TOOL,
    JOBS,
    REQUEST,
    REQUESTS,
    SINGLETON_EVENT,
    STEP,
    STREAM,
    TOOL,
    direct,
    nested,
)


@dataclass(frozen=True)
class Inherent:
    """No implementation of this kind of work can give the expected outcome."""

    reason: str


@dataclass(frozen=True)
class ReleasedRule:
    """Released programs rely on the outcome. `quote` is from `page` in docs/guides."""

    page: str
    quote: str


@dataclass(frozen=True)
class Entry:
    column: Column
    rows: list
    outcome: Outcome
    cause: Inherent | ReleasedRule


ONE_ACTIVE_COPY = Inherent("Only one copy of a singleton runs at a time.")
ASSIGNED_WHEN_SENT = Inherent("The broker assigns a plain request to a worker when the request is sent.")
LOOKS_LIKE_AN_OUTAGE = Inherent("A request whose receiver dies looks like an outage to its caller.")
CLIENT_REPEATS = Inherent("If a client repeats a request without an id, agentbus cannot tell it from new work.")

MODEL_GETS_TOOL_ERRORS = ReleasedRule(
    "conversations.md", "Validation errors and exceptions are returned to the model as text."
)
TOOL_IS_NOT_REPEATED = ReleasedRule(
    "../idempotency-rules.md", "The model receives the error, because a repetition is not known to be safe."
)
STEP_IS_NOT_REPEATED = ReleasedRule("../turn-rules.md", "Without it, agentbus retries only these failures:")
INTERRUPTED_STEP_FAILS = ReleasedRule(
    "failed-turns.md", "a turn also fails if an ordinary agent dies while it handles the request of a step"
)
NEW_REPLY_IN_EACH_ATTEMPT = ReleasedRule(
    "../idempotency-rules.md",
    "Two kinds of handlers need new replies in each attempt.",
)
RETRY_PUBLISHES_AGAIN = ReleasedRule(
    "events.md",
    "without `strict_idempotency`, the handler's events are published | for each call | for each call",
)


PLAIN_REQUESTS = (REQUEST, STREAM)
UNPROTECTED_CALLS = (*PLAIN_REQUESTS, *JOBS, STEP)

ENTRIES = [
    # Inherent differences.
    Entry(columns.added_worker, direct(SINGLETON_EVENT), Outcome.NOT_SHARED, ONE_ACTIVE_COPY),
    Entry(columns.added_worker, direct(*PLAIN_REQUESTS), Outcome.NOT_SHARED, ASSIGNED_WHEN_SENT),
    Entry(columns.crash, direct(*REQUESTS) + nested(HANDLERS, REQUESTS), Outcome.NOT_GIVEN_UP, LOOKS_LIKE_AN_OUTAGE),
    Entry(columns.crash, nested([STEP, TOOL], [ENTITY_REQUEST]), Outcome.NOT_GIVEN_UP, LOOKS_LIKE_AN_OUTAGE),
    Entry(columns.lost_response, direct(*PLAIN_REQUESTS), Outcome.NEW_KEY, CLIENT_REPEATS),
    # Released rules.
    Entry(columns.http_503, direct(STEP) + nested([STEP], UNPROTECTED_CALLS), Outcome.FAILED, STEP_IS_NOT_REPEATED),
    Entry(columns.http_503, direct(TOOL) + nested([TOOL], CALLS), Outcome.LEFT_TO_MODEL, TOOL_IS_NOT_REPEATED),
    Entry(columns.bug, direct(TOOL, IDEMPOTENT_TOOL), Outcome.LEFT_TO_MODEL, MODEL_GETS_TOOL_ERRORS),
    Entry(columns.bug, nested([TOOL], CALLS), Outcome.LEFT_TO_MODEL, MODEL_GETS_TOOL_ERRORS),
    Entry(columns.crash, nested([STEP], [REQUEST]), Outcome.HARMS_OTHERS, INTERRUPTED_STEP_FAILS),
    Entry(columns.crash, nested([TOOL], UNPROTECTED_CALLS), Outcome.LEFT_TO_MODEL, TOOL_IS_NOT_REPEATED),
    Entry(columns.lost_response, nested(HANDLERS, REQUESTS), Outcome.NEW_KEY, NEW_REPLY_IN_EACH_ATTEMPT),
    Entry(columns.sender_takeover, nested(HANDLERS, REQUESTS + JOBS), Outcome.NEW_KEY, NEW_REPLY_IN_EACH_ATTEMPT),
    Entry(columns.retry_middleware, nested([EVENT, SINGLETON_EVENT], EVENTS), Outcome.NEW_KEY, RETRY_PUBLISHES_AGAIN),
]

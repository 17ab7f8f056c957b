"""All cells whose outcome differs from the expected outcome of their column.

An entry states today's outcome, so a fix makes the entry's cells fail until you remove them from this list.
"""

from dataclasses import dataclass

from . import columns
from .columns import Column, Outcome
from .kinds import (
    CALLS,
    ENTITY_REQUEST,
    HANDLERS,
    IDEMPOTENT_TOOL,
    JOBS,
    ONE_KEY_CALLS,
    ONE_KEY_HANDLERS,
    ONE_KEY_REQUESTS,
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
class Entry:
    """Cells that cannot give the expected outcome. docs/guides/failures.md repeats the inherent reason."""

    column: Column
    rows: list
    outcome: Outcome
    reason: str


ONE_AT_A_TIME = "The work of one key runs one at a time, in an entity as in a singleton."
ASSIGNED_WHEN_SENT = "The broker assigns a plain request to a worker when the request is sent."
LOOKS_LIKE_AN_OUTAGE = "A request whose receiver dies looks like an outage to its caller."
CLIENT_REPEATS = "If a client repeats a request without an id, agentbus cannot tell it from new work."
TOOL_MAY_BE_UNSAFE = (
    "A tool without `idempotentHint` or `readOnlyHint` may be unsafe to repeat, so the model gets its errors."
)
MODEL_CORRECTS_CALLS = "The model also gets a tool's bugs, because only the model can correct the arguments."

PLAIN_REQUESTS = (REQUEST, STREAM)

ENTRIES = [
    Entry(
        columns.added_worker,
        direct(SINGLETON_EVENT, *ONE_KEY_HANDLERS, *ONE_KEY_REQUESTS),
        Outcome.NOT_SHARED,
        ONE_AT_A_TIME,
    ),
    Entry(columns.added_worker, direct(*PLAIN_REQUESTS), Outcome.NOT_SHARED, ASSIGNED_WHEN_SENT),
    Entry(columns.http_503, direct(TOOL) + nested([TOOL], REQUESTS + JOBS), Outcome.LEFT_TO_MODEL, TOOL_MAY_BE_UNSAFE),
    Entry(
        columns.crash,
        direct(*REQUESTS, *ONE_KEY_REQUESTS) + nested((*HANDLERS, STEP), REQUESTS) + ONE_KEY_CALLS,
        Outcome.NOT_GIVEN_UP,
        LOOKS_LIKE_AN_OUTAGE,
    ),
    Entry(columns.crash, nested([TOOL], [ENTITY_REQUEST]), Outcome.NOT_GIVEN_UP, LOOKS_LIKE_AN_OUTAGE),
    Entry(columns.crash, nested([TOOL], (*PLAIN_REQUESTS, *JOBS, STEP)), Outcome.LEFT_TO_MODEL, TOOL_MAY_BE_UNSAFE),
    Entry(columns.bug, direct(TOOL, IDEMPOTENT_TOOL), Outcome.LEFT_TO_MODEL, MODEL_CORRECTS_CALLS),
    Entry(columns.bug, nested([TOOL], CALLS), Outcome.LEFT_TO_MODEL, MODEL_CORRECTS_CALLS),
    Entry(columns.lost_response, direct(*PLAIN_REQUESTS), Outcome.NEW_KEY, CLIENT_REPEATS),
]

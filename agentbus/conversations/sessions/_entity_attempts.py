"""Keeps a session consistent with the state of an entity.

A failed attempt of an entity's handler leaves no trace in the state, but its messages are already in the session. The
model would conclude from them that its tools have run. So each message names the attempt that has added it, and the
next attempt removes those messages. Unlike a position, the name survives summaries and the turns of other keys.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from ..._lowlevel import Handling
from ...agents._handler_context import Context
from .._chat_types import Said


def attributed(ctx: Context, messages: Sequence[Said]) -> tuple[Said, ...]:
    """Return new messages with the name of the current attempt, if the handler is an entity's."""
    if not (attempt := Handling(ctx).attempt_id):
        return tuple(messages)
    return tuple(replace(each, attempt=attempt) for each in messages)


def without_failed_attempts(ctx: Context, history: Sequence[Said]) -> Sequence[Said]:
    """Remove the messages that earlier attempts at the handler's message have added."""
    if not (attempt := Handling(ctx).attempt_id):
        return history
    kept: list[Said] = []
    has_failed = False
    for each in history:
        if each.role != "tool":  # A result stays or goes with its call, even if another turn has added a placeholder.
            has_failed = each.attempt != attempt and each.attempt.partition(" ")[0] == attempt.partition(" ")[0]
        if not has_failed:
            kept.append(each)
    return kept

"""Turns any stored history into one that a strict server accepts. Pure.

A turn that fails closes its own history, but a killed process cannot, a program may add any messages, and sessions of
agentbus 0.1 contain questions without answers. So each request is built from a repaired copy: one system message, then
user and assistant in alternation, one result for each tool call, and no empty answer.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from ._chat_types import Said
from .sessions._history_trimming import NO_RESULT

NO_ANSWER = Said("assistant", "(no answer)")
"""Replaces an answer that is empty or missing."""
START = Said("user", "(start of the conversation)")
WITHHELD = "The tool has run, but the model's server refused its result."


def repaired(messages: Sequence[Said]) -> list[Said]:
    """Return the history in the form that is sent to the server."""
    system = "\n\n".join(each.text for each in messages if each.role == "system" and each.text.strip())
    found: list[Said] = []
    for each in _with_results([each for each in messages if _is_sent(each)]):
        previous = found[-1].role if found else ""
        if each.role == "user" and previous in ("user", "tool"):
            found += (NO_ANSWER, each)
        elif each.role == "assistant" and previous == "assistant":
            found[-1] = replace(each, text=f"{found[-1].text}\n\n{each.text}".strip())
        elif each.role == "assistant" and not previous:
            found += (START, each)
        else:
            found.append(each)
    return [Said("system", system), *found] if system else found


def unanswered(messages: Sequence[Said]) -> list[int]:
    """The positions of the questions that another question follows. A server may have refused them."""
    sent_positions = [position for position, each in enumerate(messages) if _is_sent(each)]
    pairs = zip(sent_positions, sent_positions[1:], strict=False)  # noqa: RUF007
    return [position for position, following in pairs if messages[position].role == messages[following].role == "user"]


def unread(messages: Sequence[Said]) -> list[int]:
    """The positions of the tool results of earlier turns that no answer follows. A server may have refused them."""
    found: list[int] = []
    results: list[int] = []
    for position, each in enumerate(messages):
        if each.role == "tool":
            results += () if each.withheld or each.text == NO_RESULT else (position,)
        elif each.role != "system":
            found += results if each.role == "user" or each == NO_ANSWER else ()
            results = []
    return found


def withholding(messages: Sequence[Said], positions: Sequence[int]) -> tuple[Said, ...]:
    """Return the history with these messages marked as withheld."""
    marked = set(positions)
    return tuple(replace(each, withheld=True) if at in marked else each for at, each in enumerate(messages))


def _is_sent(message: Said) -> bool:
    if message.role == "assistant":
        return bool(message.calls or message.text.strip())
    return message.role == "tool" or (message.role != "system" and not message.withheld)


def _with_results(messages: Sequence[Said]) -> Iterator[Said]:
    """The messages, with exactly one result after each call."""
    waiting: list[str] = []
    for each in messages:
        if each.role != "tool":
            yield from (Said("tool", NO_RESULT, call_id=call_id) for call_id in waiting)
            waiting = [call.id for call in each.calls]
            yield each
        elif each.call_id in waiting:
            waiting.remove(each.call_id)
            yield replace(each, text=WITHHELD) if each.withheld else each
    yield from (Said("tool", NO_RESULT, call_id=call_id) for call_id in waiting)

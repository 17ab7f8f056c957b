"""Reads the position, the values and the paused calls of a graph from its `StateSnapshot`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, cast

from langchain_core.messages import AIMessage
from langgraph.types import StateSnapshot
from pydantic_core import to_jsonable_python

from ...errors import Refused
from ._langchain_messages import open_calls
from ._langgraph_checkpointer import messages_in
from ._pauses import PausedCall


def requested_calls(value: Any) -> list[PausedCall]:
    """Return the calls in an interrupt of LangChain's approval middleware, in either of its two forms."""
    match value:
        case {"action_requests": [*actions], "review_configs": _}:
            return [(each["name"], plain(each["args"])) for each in actions]
        case {"type": "tool_approval", "name": str(name), "args": arguments}:
            return [(name, plain(arguments))]
        case _:
            return []


def response_to(value: Any, reasons: list[str]) -> Any:
    """Return the value that resumes an interrupt. Raises `Refused` if the graph has no known way to handle a denial."""
    decisions = [{"type": "reject", "message": reason} if reason else {"type": "approve"} for reason in reasons]
    if not (calls := requested_calls(value)):
        if any(reasons):  # the graph may ignore the value of its interrupt
            raise Refused(next(filter(None, reasons)))
        return True
    allowed = {each["action_name"]: each["allowed_decisions"] for each in value.get("review_configs", ())}
    for (name, _), reason in zip(calls, reasons, strict=True):
        if reason and "reject" not in allowed.get(name, value.get("allowed_decisions", ["reject"])):
            raise Refused(reason)
    return {"decisions": decisions} if "action_requests" in value else decisions[0]


def calls_at_breakpoints(state: StateSnapshot) -> Iterator[PausedCall]:
    """Yield the tool calls that wait at a breakpoint of a graph or its subgraphs, in any field of their states."""
    for value in values_of(state).values() if state.next and not state.interrupts else ():
        messages = messages_in({"messages": [value] if isinstance(value, AIMessage) else value})
        yield from ((call["name"], plain(call["args"])) for call in open_calls(messages))
    for task in state.tasks:
        if isinstance(task.state, StateSnapshot):
            yield from calls_at_breakpoints(task.state)


def is_open(state: StateSnapshot) -> bool:
    """Return whether a finished run has left no answer among the messages."""
    return not state.next and any(each.type != "ai" for each in messages_in(state.values)[-1:])


def id_of(state: StateSnapshot) -> str:
    return state.config.get("configurable", {}).get("checkpoint_id") or ""


def step_of(state: StateSnapshot) -> int:
    return (state.metadata or {}).get("step", -2)  # The first input of a thread is step -1.


def steps_of(state: StateSnapshot, first: int = 0) -> list[Any]:
    """Return the steps that a graph and its subgraphs have reached."""
    tasks: Any = state.tasks
    inner = [(task.path, steps_of(task.state)) for task in tasks if isinstance(task.state, StateSnapshot)]
    return [step_of(state) - first, *inner]


def values_of(state: StateSnapshot) -> Mapping[str, Any]:
    return cast("Any", state.values) if isinstance(state.values, Mapping) else {}


def plain(value: object) -> Any:
    return to_jsonable_python(value, fallback=str, bytes_mode="base64")

# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""Builds the input with which a graph starts a run, or resumes after its question to the caller.

A client's history and a summary enter ``messages`` as LangChain's message objects, even if the graph's own items are
dictionaries. An abandoned tool call gets a result only in ``messages``. A call whose arguments are not valid JSON is
one of the message's ``invalid_tool_calls``, as it is without streaming.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, cast

from langchain_core.messages import RemoveMessage
from langgraph.channels import LastValue
from langgraph.graph import add_messages
from langgraph.types import Command, StateSnapshot

from .._chat_types import Said
from ..sessions._history_trimming import NO_RESULT, UNDECIDED
from ._langchain_messages import FORMAT, closing, in_form_of, is_json
from ._langgraph_checkpointer import SessionCheckpointer, messages_in
from ._langgraph_options import HostedGraph, call_option
from ._langgraph_snapshots import (
    values_of,
)
from ._turn import HostedTurn

FAILED_TURNS = 32
"""The number of a session's failed turns whose messages a retry can replace."""


class GraphInput:
    """The inputs of one turn. `graph` is the turn's copy, and `saver` is None if it has its own checkpointer."""

    def __init__(self, hosted: HostedGraph, turn: HostedTurn, graph: Any, saver: SessionCheckpointer | None) -> None:
        self._hosted = hosted
        self._turn = turn
        self._history = turn._history
        self._graph = graph
        self._saver = saver

    async def _input(self, state: StateSnapshot, earlier: list[Any], removed: Sequence[RemoveMessage] = ()) -> Any:
        """Return the graph's input for the question, after the `earlier` messages."""
        turn = self._turn
        to_input = self._hosted.to_input
        question = FORMAT.plain(Said("user", turn.text, images=tuple(turn.images)))
        given: Any = await call_option(to_input, turn._ask) if to_input else {"messages": [question]}
        if not (isinstance(given, dict) and isinstance(cast("Any", given).get("messages"), list)):
            return cast("Any", given)
        earlier = in_form_of(cast("Any", given["messages"]), earlier)
        if isinstance(self._graph.channels.get("messages"), LastValue):  # without a reducer, the input replaces all
            earlier = [*(values_of(state).get("messages") or ()), *earlier]
        return cast("Any", {**given, "messages": [*removed, *earlier, *given["messages"]]})

    async def question(self, state: StateSnapshot) -> Any:
        """Start a new run. LangGraph discards the unfinished step of an earlier run, so its calls get results here."""
        progress = self._history.progress
        if state.tasks:  # without the writes of that step
            state = await self._graph.aget_state(state.config)
        missing = UNDECIDED if progress.pop("paused", "") else NO_RESULT
        earlier = closing(messages_in(state.values), progress.pop("ran", {}), missing, progress.pop("answer", ""))
        unseen = [FORMAT.plain(each) for each in self._saver.unseen] if self._saver else []
        if unseen and unseen[0].type == "ai":  # the client's part of a stopped answer closes a turn that is open
            earlier, unseen = (earlier[:-1], unseen) if earlier else (earlier, unseen[1:])
        earlier += unseen
        if earlier and all(isinstance(each, str) for each in values_of(state).get("messages") or [None]):
            earlier = []  # a list of strings has no roles, and needs no repair
        pinned = [] if self._saver else [FORMAT.plain(each) for each in self._history.pinned]
        return await self._input(state, [*earlier, *pinned], self._failed_attempt(state))

    async def reply(self, state: StateSnapshot, shown: str) -> Any:
        """Resume the graph with the caller's answer to the interrupt with the id `shown`."""
        if not state.interrupts:
            update = await self._input(state, [])
            return Command(update=update) if update else None
        first = next(each for each in state.interrupts if each.id == shown)
        text = self._turn.text
        has_type = first.response_schema not in (None, str) and first.response_schema != {"type": "string"}
        return Command(resume={first.id: json.loads(text) if has_type and is_json(text) else text})

    def note_failure(self, state: StateSnapshot) -> None:
        """Record the id of this durable turn's question in the progress, for a turn that reopens it."""
        failed = self._history.progress.get("failed", {})
        if questions := [each.id for each in messages_in(state.values) if each.type == "human" and each.id]:
            latest = [*failed.items(), (self._turn._first_event, questions[-1])]
            self._history.progress["failed"] = dict(latest[-FAILED_TURNS:])

    def _failed_attempt(self, state: StateSnapshot) -> list[RemoveMessage]:
        """Remove the messages of the turn that this turn reopens, if other turns have followed it."""
        question = self._history.progress.get("failed", {}).get(self._turn._first_event)
        if question is None or getattr(self._graph.channels.get("messages"), "operator", None) is not add_messages:
            return []  # Another reducer may not understand a removal.
        messages = messages_in(state.values)
        for start, end in pairwise(at for at, each in enumerate(messages) if each.type == "human"):
            if messages[start].id == question:
                return [RemoveMessage(each.id) for each in messages[start:end] if each.id]
        return []

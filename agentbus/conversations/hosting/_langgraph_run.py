# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""One turn of a graph: where it starts, what it stores, and what becomes of its interrupts.

The session's progress records how the previous run has stopped:

* ``paused``: the id of the checkpoint at which the graph waits for its caller or for the approvers;
* ``turn``, ``start`` and ``durable``: a durable turn, its first checkpoint, and its `_TurnStart`, so that another
  process or a reopened turn can continue it;
* ``shown``: the id of the interrupt that the caller has received;
* ``approved``: whether that pause lies between an approval and its call, so that only one branch may resume it;
* ``replay`` and ``interrupts``: the records of the nodes that may run again (see `NodeRecorder`);
* ``failed``: the id of each failed durable turn's question, by the turn's first event;
* ``ran`` and ``answer``: what the next turn adds to the messages before its question.

Whether an interrupt needs a signature is always read from the interrupt itself, so no `Ask` can resume it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any, cast

from langchain_core.runnables.config import merge_configs
from langgraph.types import Command, StateSnapshot

from ..._lowlevel.storage import working
from ...errors import AnswerCutOff, Refused
from ..sessions import SessionFull
from ._langchain_callbacks import CallTracker
from ._langchain_messages import open_calls
from ._langgraph_checkpointer import SessionCheckpointer, messages_in
from ._langgraph_defaults import shown_arguments
from ._langgraph_input import GraphInput
from ._langgraph_nodes import ChainTracker, NodeRecorder
from ._langgraph_options import HostedGraph
from ._langgraph_output import OUTPUT, GraphOutput
from ._langgraph_snapshots import (
    calls_at_breakpoints,
    id_of,
    is_open,
    plain,
    requested_calls,
    response_to,
    step_of,
    steps_of,
)
from ._langgraph_store import SharedStore
from ._pauses import PausedCall, decide, stored_pause
from ._turn import HostedTurn

BREAKPOINT = "breakpoint"
"""Stands for the id of an interrupt if the graph has paused at a breakpoint."""


@dataclass(slots=True)
class _TurnStart:
    """What a durable turn needs in order to continue its run.

    Attributes:
        turn: The id of the turn. The start counts only while the progress names the same turn.
        event: The id of the turn's first event.
        step: LangGraph's number of the last step before the turn.
        answers: The id of the interrupt that the turn's question answers, or an empty string.
        resumes: Whether the turn continues the paused run of an earlier turn.
        tokens, input_tokens: The usage so far.
    """

    turn: str
    event: str
    step: int
    answers: str = ""
    resumes: bool = False
    tokens: int = 0
    input_tokens: int = 0


class GraphRun:
    """Answers one question with a copy of the graph."""

    def __init__(self, hosted: HostedGraph, turn: HostedTurn) -> None:
        self._hosted = hosted
        self._turn = turn
        self._history = turn._history
        self._calls = CallTracker(turn, hosted.tools)
        self._saver: SessionCheckpointer | None = None
        self._output = GraphOutput(hosted, turn)
        self._has_acted = False  # whether a call was approved
        self._holds_approval = False  # whether the run continues a call that an earlier turn had approved
        graph = hosted.graph
        changes: dict[str, Any] = {"store": SharedStore(turn) if graph.store is None else graph.store}
        # Nobody can compare the graph's own checkpoints with the history that a client supplies.
        if not hosted.own_checkpointer or turn._ask.HasField("history"):
            fields = graph.stream_channels_list
            self._saver = SessionCheckpointer(self._history, hosted.serializer, fields, self._after_write)
            changes["checkpointer"] = self._saver
        turn.history(self._saver.load if self._saver else lambda messages, state: None)
        self._recorder = NodeRecorder(turn, hosted.serializer, self._store_records, approves=hosted.approve_interrupts)
        self._start: _TurnStart | None = None  # set in a durable turn, as soon as the run belongs to it
        self._storing = asyncio.Lock()
        self._graph = graph.copy(changes)
        self._input = GraphInput(hosted, turn, self._graph, self._saver)
        self._options = {"context": turn.deps, **turn.options}
        self._config = self._configuration(self._options.pop("config", None))
        turn._answers_refusal = self._calls.is_running

    def _configuration(self, own: Any) -> Any:
        deps = self._turn.deps
        given: Any = dict(cast("Any", deps)) if isinstance(deps, Mapping) else {}
        config: Any = (
            given if "configurable" in given else {"configurable": {} if self._graph.context_schema else given}
        )
        handlers = [*self._calls.handlers(), ChainTracker()]
        ours: Any = {"configurable": {"thread_id": self._turn.session}, "callbacks": handlers}
        return merge_configs(own, config, ours)

    async def answer(self) -> str:
        """Run the graph until it ends or asks its caller, and return the final output."""
        before = await self._state()
        try:
            state = await self._run(before)
            self._note(shown=state.interrupts[0].id if state.interrupts else "")
            output = await self._output.text_of(state)
            self._note(paused=id_of(state) if state.next else "", answer=output if is_open(state) else "")
            is_pending = bool(open_calls(messages_in(state.values))) or not self._calls.ran
            self._note(approved=bool(state.next) and (self._has_acted or self._holds_approval) and is_pending)
            last = [each.text for each in messages_in(state.values)[-1:] if each.type == "ai"]
            self._history.output = "" if last == [output] else output
            await self._store(finished=not state.next)
        except BaseException as error:
            await self._turn._after_failure(error, partial(self._store_failure, before, error))
            raise
        await self._output.finish(state, output, self._calls.cut)
        return output

    async def _run(self, state: StateSnapshot) -> StateSnapshot:
        self._start = self._earlier_start(state)
        self._recorder.first_step = self._start.step if self._start else step_of(state)
        given = await (self._takeover(state, self._start) if self._start else self._begin(state))
        while True:
            self._history.progress.pop("pause", None)
            with self._recorder.recording():
                await self._stream(given)
                await self._recorder.settle()
            state = await self._state()
            if not (state.next or state.interrupts):
                self._recorder.clear()
            if not (self._waits(state) and await self._paused_calls(state)):
                return state
            given = await self._approved(state)

    async def _begin(self, state: StateSnapshot) -> Any:
        """Return the first input of this turn."""
        turn = self._turn
        progress = self._history.progress
        repeats = await stored_pause(turn) is not None
        self._check_pause(state)
        is_paused = self._is_paused(state)
        if is_paused and progress.get("approved"):
            chat = self._history.session._chat
            is_paused = self._holds_approval = not (chat.is_fork if chat else self._history.session._found.writer)
        replies = is_paused and not await self._paused_calls(state)
        if turn.durable:
            answers = self._shown(state) if replies else ""
            self._start = _TurnStart(turn.ctx.message_id, turn._first_event, step_of(state), answers)
            self._start.resumes = replies or (is_paused and repeats)
            progress |= {"turn": turn.ctx.message_id, "start": id_of(state)}
        if replies:
            given = await self._input.reply(state, self._shown(state))
        else:
            given = await (self._approved(state) if is_paused and repeats else self._question(state))
        progress.pop("pause", None)
        if turn.durable or self._holds_approval:  # Even after a crash, a chat's tree must show the resumed pause.
            await self._store()
        return given

    def _earlier_start(self, state: StateSnapshot) -> _TurnStart | None:
        """Return the start of this durable turn if another process, or the turn that it reopens, has begun the run."""
        turn = self._turn
        progress = self._history.progress
        if not turn.durable:
            return None
        if (stored := progress.get("durable")) and stored["turn"] == progress.get("turn"):
            return _TurnStart(**stored) if stored["event"] == turn._first_event else None
        # This reads stored sessions of earlier agentbus versions, whose progress has no `_TurnStart`.
        is_own = progress.get("turn") == turn.ctx.message_id
        if is_own and (progress["start"] != id_of(state) or not self._is_paused(state)):
            return _TurnStart(turn.ctx.message_id, turn._first_event, step_of(state))
        return None

    async def _takeover(self, state: StateSnapshot, start: _TurnStart) -> Any:
        """Return the input that continues this durable turn."""
        progress = self._history.progress
        self._turn._costs.tokens = start.tokens
        self._turn._costs.input_tokens = start.input_tokens
        self._has_acted = True  # A failure must not discard the earlier progress.
        self._calls.ran |= progress.get("ran", {})
        self._check_pause(state)
        is_at_start = progress["start"] == id_of(state)
        if is_at_start and not start.resumes:
            return await self._question(state)
        # Parallel interrupts share a checkpoint, so only the id shows whether the answer has been delivered.
        if is_at_start and start.answers in ([each.id for each in state.interrupts] or [BREAKPOINT]):
            return await self._input.reply(state, self._shown(state))
        if progress.get("durable", {}).get("turn") != start.turn:  # The keys depend on the first step.
            await self._store()
        return await self._approved(state) if self._waits(state) and await self._paused_calls(state) else None

    def _is_paused(self, state: StateSnapshot) -> bool:
        return self._history.progress.get("paused") == id_of(state) and self._waits(state)

    def _shown(self, state: StateSnapshot) -> str:
        """Return the id of the interrupt that the caller has received."""
        ids = [each.id for each in state.interrupts]
        shown = self._history.progress.get("shown", "")
        return shown if shown in ids else next(iter(ids), BREAKPOINT)

    async def _state(self) -> StateSnapshot:
        return await self._graph.aget_state(self._config)

    async def _question(self, state: StateSnapshot) -> Any:
        self._recorder.clear()
        return await self._input.question(state)

    async def _stream(self, given: Any) -> None:
        durability = {"durability": "sync"} if self._saver or self._turn.durable else {}
        options = {**durability, **self._options, "stream_mode": "messages", "subgraphs": True}
        await self._output.stream(self._graph.astream(given, self._config, **options))

    # -- interrupts ------------------------------------------------------------------------------------------------

    def _waits(self, state: StateSnapshot) -> bool:
        breaks = self._hosted.has_breakpoints or {"interrupt_before", "interrupt_after"} & self._options.keys()
        return bool(state.interrupts or (state.next and (breaks or self._open_pause(state) is not None)))

    def _open_pause(self, state: StateSnapshot) -> dict[str, Any] | None:
        """Return the pause's data if approvers were asked at this checkpoint, perhaps under another release's rules."""
        progress = self._history.progress
        return progress.get("pause", {}).get("data") if progress.get("paused") == id_of(state) else None

    def _check_pause(self, state: StateSnapshot) -> None:
        """End a run whose paused node a release has removed. LangGraph would regard the run as finished."""
        if self._open_pause(state) is not None and not self._waits(state):
            del self._history.progress["pause"]
            self._has_acted = True  # The session must not return to the pause.
            raise Refused(
                "the node at which this run waited for approval was removed from the graph, so the waiting calls were "
                "not made. Send the question as a new request."
            )

    def _approves_interrupts(self, state: StateSnapshot) -> bool:
        return self._hosted.approve_interrupts or (self._open_pause(state) or {}).get("approve_interrupts", False)

    async def _paused_calls(self, state: StateSnapshot) -> dict[str, list[PausedCall]]:
        """Return the calls that need a signature, by the id of their interrupt. A breakpoint has the empty id."""
        everything = self._approves_interrupts(state)
        calls = list(calls_at_breakpoints(await self._graph.aget_state(self._config, subgraphs=True)))
        if not state.interrupts:
            return {"": calls or [(name, {}) for name in state.next]} if calls or everything else {}
        found = {each.id: requested_calls(each.value) for each in state.interrupts}
        for task in state.tasks if everything else ():
            for each in task.interrupts:
                if each.id in found and not found[each.id]:
                    value = plain(each.value)
                    found[each.id] = [(task.name, value if isinstance(value, dict) else {"question": value})]
        return {key: each for key, each in (found | {"": calls}).items() if each}

    async def _approved(self, state: StateSnapshot) -> Any:
        """Wait for the approvers, and return the input that resumes the graph with their decisions."""
        paused = await self._paused_calls(state)
        self._note(paused=id_of(state))
        calls = [call for each in paused.values() for call in each]
        keys = dict(self._recorder.interrupts)
        if "" in paused:
            whole = await self._graph.aget_state(self._config, subgraphs=True)
            keys[""] = str(steps_of(whole, self._recorder.first_step))
        places = [f"{keys.get(key, key)} {number}" for key, each in paused.items() for number in range(len(each))]
        data = {"approve_interrupts": self._approves_interrupts(state)}
        shown = [shown_arguments(call, self._graph, self._turn.tools) for call in calls]
        decisions = await decide(self._turn, calls, shown, data, self._store, places)
        self._has_acted = True
        await self._recorder.denied.record(state, paused, decisions)
        reasons = iter(decisions)
        values = {each.id: each.value for each in state.interrupts}
        resume = {key: response_to(values.get(key), [next(reasons) for _ in each]) for key, each in paused.items()}
        resume.pop("", None)
        return Command(resume=resume) if resume else None

    # -- the session -----------------------------------------------------------------------------------------------

    def _note(self, **values: Any) -> None:
        progress = self._history.progress
        progress |= values
        for name in values:
            if not progress[name]:
                del progress[name]

    async def _store(self, *, finished: bool = False) -> None:
        """Store the checkpoints and the progress, with the calls whose results are not among the messages yet."""
        ran: dict[str, Any] = {}
        if self._calls.ran and not finished:
            messages = messages_in((await self._graph.aget_state((await self._state()).config)).values)
            known = {getattr(each, "tool_call_id", "") for each in messages}
            ran = {key: plain(call) for key, call in list(self._calls.ran.items()) if key not in known}
        self._note(ran=ran)
        await self._write(without=[OUTPUT] * finished)

    async def _write(self, without: Collection[str] = ()) -> None:
        async with self._storing:
            self._note(replay=self._recorder.records(), interrupts=dict(self._recorder.interrupts))
            if self._start:
                costs = self._turn._costs
                self._note(durable=asdict(replace(self._start, tokens=costs.tokens, input_tokens=costs.input_tokens)))
            await (self._saver.store(without=without) if self._saver else self._history.store_progress())

    async def _store_records(self) -> None:
        with working(self._turn.ctx), suppress(SessionFull):  # a step may briefly hold a large value twice
            await self._store()

    async def _after_write(self) -> None:
        if self._turn.durable or self._has_acted or self._calls.ran:
            await self._store_records()

    async def _store_failure(self, before: StateSnapshot, error: BaseException) -> None:
        """Keep a run that has called tools or was cut off. Any other failed run leaves the session as it was."""
        if "pause" in self._history.progress:  # the stored pause continues when the caller repeats the question
            return
        state = await self._state()
        earlier = {getattr(each, "tool_call_id", "") for each in messages_in(before.values)}
        has_results = any(
            each.type == "tool" and each.tool_call_id not in earlier for each in cast("Any", messages_in(state.values))
        )
        text = self._output.sent if isinstance(error, AnswerCutOff) else ""
        is_shown = (
            self._history.session._chat and self._output.sent and not before.next
        )  # the client may keep this turn
        if self._has_acted or self._holds_approval or self._calls.ran or has_results or text or is_shown:
            self._note(paused="", answer=text)
            if self._start and not self._start.resumes and step_of(state) > self._start.step + 1:
                self._input.note_failure(state)  # The first step has added the question.
            await self._store()
        else:
            await self._history.restore()

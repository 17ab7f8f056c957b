# pyright: reportPrivateUsage=false
"""One run of a graph's node, and the record from which the next run continues.

LangGraph restarts a node from its first line after an interrupt, a retry or a takeover. The record has the model
answers, the finished tool calls and the interrupts of the earlier runs. It is stored with the session, so its keys must
not be renamed.

The node's configuration gets other values for three private ``__pregel_`` keys. LangGraph's `GraphCallbackHandler` only
observes interrupts, and no hook can choose a response, number a subgraph or refuse a write.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from threading import Lock
from typing import Any

from langchain_core.runnables import ensure_config
from langgraph.errors import GraphInterrupt

from ._langgraph_interrupts import RESUME, ResponseMatcher, digest_of
from ._langgraph_replay import ANSWERS, UNTRACED, RecordedAnswer
from ._spawned_code import is_spawned


@dataclass(slots=True)
class GraphCaller:
    """A node, or one of its tool calls.

    Attributes:
        path: Identifies a tool call within its node. It is empty for the node itself.
        call_id: The id that the model has given to the tool call.
        answers: The model answers that it has received.
        failed: The names of its failed tool calls by their ids, so that a retry keeps its key.
    """

    attempt: NodeAttempt
    path: str = ""
    call_id: str = ""
    answers: list[RecordedAnswer] = field(default_factory=list[RecordedAnswer])
    failed: dict[tuple[str, str], str] = field(default_factory=dict[tuple[str, str], str])


CALLER: ContextVar[GraphCaller | None] = ContextVar("agentbus_graph_caller", default=None)


class NodeAttempt:
    """One run of a node. The threads of its tools use it too.

    Args:
        record: The record of the earlier runs.
        config: LangGraph's configuration for the node.
        subgraph_calls: Counts the subgraphs that each caller has invoked. It continues in a retry, as in LangGraph.
        approves: Whether the responses to interrupts are approvals.

    Attributes:
        config: The configuration with which the node must run.
        results: The encoded results of the finished tool calls, by path.
        tool_calls: The ids of the tool calls that have started in any run.
        running: The paths of the tool calls that are running or interrupted.
        starts_tasks: The paths of the callers that have started a ``@task``. LangGraph identifies tasks by their order.
        outages: The outage that has ended the last attempt at each tool call of a durable turn, by path.
        raised_by: The path of the tool call that has raised each `GraphInterrupt`.
        chains: The parent of each unfinished runnable within the node, by run id.
        concurrent: Whether models or tools have overlapped, or several of a model's tool calls have run.
        has_unrecorded: Whether this run has received a model answer that cannot be replayed.
        has_new_answers: Whether this run has called a model.
        interruption: The interrupt that has ended the run.
    """

    def __init__(self, record: Mapping[str, Any], config: Any, subgraph_calls: Counter[str], *, approves: bool) -> None:
        task = config["configurable"]
        scratchpad = task["__pregel_scratchpad"]
        self.responses = ResponseMatcher(record, scratchpad.resume, task["__pregel_send"])
        self.results: dict[str, list[str]] = dict(record.get("results", {}))
        self.tool_calls: set[str] = {*record.get("tool_calls", ())}
        self.running: set[str] = set()
        self.starts_tasks: set[str] = set()
        self.outages: dict[str, Exception] = {}
        self.raised_by: dict[BaseException, str] = {}
        self.chains: dict[object, object] = {}
        self.concurrent: bool = record.get("concurrent", False)
        self.has_unrecorded = False
        self.has_new_answers = False
        self.interruption: GraphInterrupt | None = None
        self._approves = approves
        self._compares_values = False  # whether any interrupt of this run was matched by value
        self._has_asked = False  # whether the node itself has called `interrupt`, and not only its subgraphs
        self._unused = [RecordedAnswer(**each) for each in record.get("answers", ())]
        self._received: list[RecordedAnswer] = []
        self._subgraphs: list[str] = [*record.get("subgraphs", ())]  # their callers, in the order of their numbers
        self._subgraph_calls = subgraph_calls
        self._untraced = UNTRACED.calls
        self._lock = Lock()
        counters = replace(scratchpad, interrupt_counter=self._position, subgraph_counter=self._subgraph_number)
        changes = {
            ANSWERS: self,
            "__pregel_scratchpad": counters,
            "__pregel_send": self._send,
            "__pregel_call": partial(self._start_task, task.get("__pregel_call")),
        }
        self.config: Any = {**config, "configurable": task | changes}

    @property
    def follows_model(self) -> bool:
        """Whether tool calls that a model has asked for may have begun, so that a retry must make the same calls."""
        return bool(
            self.tool_calls or self.outages or (self.results and any(each.calls_tools for each in self._received))
        )

    def raise_outage(self, path: str = "") -> None:
        """Raise an outage that the node or this tool call has caught, as ``handle_tool_errors`` does.

        Its text would be stored as the call's result, and a model could then repeat the effect under a new key.
        """
        for call, error in list(self.outages.items()):
            if call.startswith(path):
                raise error

    def clear_outages(self, path: str) -> None:
        """Record that a tool call is being retried."""
        for call in [each for each in list(self.outages) if each.startswith(path)]:
            self.outages.pop(call, None)

    def _send(self, writes: Sequence[tuple[str, Any]]) -> None:
        if any(name != RESUME for name, _ in writes):  # LangGraph would store these even if the node then failed.
            self.raise_outage()
        self.responses.send(writes)

    def answer_to(self, prompt: str) -> RecordedAnswer:
        """Return the answer to replay, or an empty answer to fill."""
        self.raise_outage(self._caller().path)
        with self._lock:
            answer = self._next_answer(prompt, len(self.responses.used))
        self.has_new_answers |= not answer.contents
        self._caller().answers.append(answer)
        return answer

    def _next_answer(self, prompt: str, interrupts: int) -> RecordedAnswer:
        self.concurrent |= any(each.running for each in self._received)
        candidates = [each for each in self._unused if each.interrupts == interrupts]
        if self.concurrent:  # Another task may have passed its interrupt earlier or later than before.
            candidates += [each for each in self._unused if each.prompt == prompt]
        answer = RecordedAnswer(prompt, interrupts)
        for position, each in enumerate(self._received):
            if each.failed and (each.prompt, each.interrupts) == (prompt, interrupts):  # a retry or a fallback
                self._received[position] = answer
                return answer
        if candidates:
            stored = next((each for each in candidates if each.prompt == prompt), candidates[0])
            self._unused.remove(stored)
            answer = stored if stored.contents and not stored.running else answer
        self._received.append(answer)
        return answer

    def finish_call(self, call: GraphCaller, result: list[str]) -> None:
        """Record a tool's result, which replaces the model answers that the tool has received."""
        with self._lock:
            self.results[call.path] = result
            self._received = [each for each in self._received if all(each is not own for own in call.answers)]

    def interrupt(self, error: GraphInterrupt) -> None:
        """Record the interrupt to which the node's next response belongs."""
        self.interruption = error
        if self._has_asked and error.args[0]:
            self.responses.asked.append(digest_of(error.args[0][0].value))
            self.responses.askers.append(self.raised_by.get(error, ""))

    def plan(self) -> list[dict[str, Any]]:
        """Return the model answers without their ids, so that a replay replaces no message of the history."""
        answers = [asdict(each) for each in self._received]
        for answer in answers:
            for fields in answer["fields"].values():
                fields.pop("id", None)
        return answers

    def record(self) -> dict[str, Any]:
        """Return the JSON values that the next run needs."""
        with self._lock:
            answers = self._received + (self._unused if self.concurrent or self.interruption is None else [])
            has_calls = self.results or self.running or self.tool_calls or self.outages
            needs_answers = self._approves or self._compares_values or has_calls
            record = {
                "answers": [asdict(each) for each in answers if needs_answers],
                "asked": list(self.responses.asked),
                "askers": list(self.responses.askers),
                "concurrent": self.concurrent,
                "tool_calls": sorted(self.tool_calls),
                "results": dict(self.results),
                "subgraphs": list(self._subgraphs),
            }
        return {name: value for name, value in record.items() if value}

    def _caller(self) -> GraphCaller:
        caller = CALLER.get()
        return caller if caller and caller.attempt is self else GraphCaller(self)

    def _position(self) -> int:
        value = sys._getframe(1).f_locals["value"]
        may_differ = self.concurrent or self.has_unrecorded or UNTRACED.calls != self._untraced
        by_value = (self._approves and may_differ) or self._may_be_reordered()
        self._compares_values |= by_value
        self._has_asked = True
        return self.responses.position(value, self._caller().path, by_value=by_value, tool_calls=len(self.tool_calls))

    def _may_be_reordered(self) -> bool:
        chains = dict(self.chains)
        if getattr(ensure_config().get("callbacks"), "parent_run_id", None) in chains:
            return len({*chains.values()}) < len(chains)
        return is_spawned()

    def _subgraph_number(self) -> int:
        """LangGraph finds a subgraph's checkpoint by this number, which must not depend on other tool calls."""
        path = self._caller().path
        with self._lock:
            self._subgraph_calls[path] += 1
            name = f"{path}{self._subgraph_calls[path]}"
            if name not in self._subgraphs:
                self._subgraphs.append(name)
            return self._subgraphs.index(name)

    def _start_task(self, start: Any, *args: Any, **options: Any) -> Any:
        self.starts_tasks.add(self._caller().path)
        return start(*args, **options)

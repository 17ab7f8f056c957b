# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""Runs each node of a hosted graph in its own `WorkScope`, and keeps the records of the unfinished nodes.

A node's key depends on its name, its step within the turn, and its position within that step. LangGraph's task id is
unsuitable, because it changes if a reopened turn starts the graph again, and in a subgraph without a checkpointer.

LangGraph's durability hook is the checkpointer, which sees only finished nodes, and a callback cannot enclose a node.
Wrapping the nodes of the graph's copy would miss each ``@task``, and each graph that a node or a tool invokes. The two
private functions that run a task are therefore wrapped, and so are the two that prepare the context of a node or a
tool. The wrappers do nothing outside a hosted graph.
"""

from __future__ import annotations

import asyncio
import json
import zlib
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Mapping
from concurrent.futures import Future
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import replace
from functools import partial, wraps
from itertools import count
from typing import Any
from uuid import UUID
from weakref import WeakKeyDictionary

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.runnables import config as langchain_config
from langgraph._internal import _runnable
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.errors import GraphInterrupt
from langgraph.pregel import _runner

from ..._lowlevel.attempts import running_attempt
from ..._lowlevel.storage import TurnContext, positional_step
from .._durable_steps import step_room
from ._langgraph_attempt import CALLER, GraphCaller, NodeAttempt
from ._langgraph_denials import DeniedCalls
from ._own_tools import mark_if_keyed, outlasting_in
from ._spawned_code import is_blocking, mark_start
from ._turn import HostedTurn
from ._work_scopes import SCOPE, WorkScope, fingerprint

RECORDER: ContextVar[NodeRecorder | None] = ContextVar("agentbus_node_recorder", default=None)


class NodeRecorder:
    """Tracks the nodes of one turn, by their checkpoint namespaces.

    Attributes:
        save: Stores `records` in the session.
        denied: The tool calls that must not run.
        first_step: LangGraph's number of the last step before the turn.
        open_calls: A future for each running tool call, and its task unless it runs in a thread.
        interrupts: The key of each open interrupt by its id. Unlike the id, it is the same in a reopened turn.
    """

    def __init__(
        self, turn: HostedTurn, serializer: JsonPlusSerializer, save: Callable[[], Awaitable[None]], *, approves: bool
    ) -> None:
        self.turn = turn
        self.serializer = serializer
        self.save = save
        self.denied = DeniedCalls(turn.ctx)
        self.first_step = 0
        self.open_calls: dict[Future[None], asyncio.Task[Any] | None] = {}
        self.interrupts: dict[str, str] = dict(turn._history.progress.get("interrupts", {}))
        self._approves = approves
        self._nodes: dict[str, NodeAttempt | dict[str, Any]] = dict(turn._history.progress.get("replay", {}))
        self._finished: dict[str, tuple[str, int]] = {}  # the graph and the step of each finished node
        self._namespaces = WeakKeyDictionary[WorkScope, dict[str, list[str]]]()  # the nodes at each position

    def records(self) -> dict[str, Any]:
        """Return the records of the nodes that may run again, as JSON values."""
        return {name: record for name in list(self._nodes) if (record := self._record(name))}

    def clear(self) -> None:
        """Discard all records, because their run has ended or was abandoned."""
        self._nodes.clear()
        self.interrupts.clear()

    async def settle(self) -> None:
        """Wait for the tool calls that LangGraph has left running when another call interrupted their node."""
        while calls := list(self.open_calls):
            await asyncio.wrap_future(calls[0])
        for name in list(self._finished):
            self._forget(name)

    @contextmanager
    def recording(self) -> Generator[None]:
        """Enclose a run of the graph. Tool calls that outlast the block are cancelled."""
        before = RECORDER.set(self)
        outer = CALLER.set(None)
        try:
            yield
        finally:
            CALLER.reset(outer)
            RECORDER.reset(before)
            for task in filter(None, list(self.open_calls.values())):
                task.cancel()

    @contextmanager
    def running(self, config: Any, subgraph_calls: Counter[str]) -> Generator[NodeAttempt]:
        """Enclose one run of a node."""
        name = config["metadata"]["langgraph_checkpoint_ns"]
        step = config["metadata"]["langgraph_step"]
        graph = name.rpartition("|")[0]
        outer = CALLER.get()
        for other, (its_graph, its_step) in list(self._finished.items()):
            if its_graph == graph and its_step < step:  # The checkpoint has the node's result.
                self._forget(other)
        scope = self._scope(config["metadata"])
        with scope.entered(), self._comparing(scope):
            plans = self._plans()
            earlier = self._record(name) or (json.loads(zlib.decompress(plans[-1])) if plans else dict[str, Any]())
            attempt = NodeAttempt(earlier, config, subgraph_calls, approves=self._approves)
            self._nodes[name] = attempt
            before = CALLER.set(GraphCaller(attempt))
            try:
                yield attempt
            except GraphInterrupt as error:
                attempt.interrupt(error)
                for each in error.args[0]:
                    self.interrupts.setdefault(each.id, f"{scope.key} {len(attempt.responses.asked)}")
                raise
            except Exception:
                if not attempt.follows_model:  # A retry may need other answers and results.
                    self._nodes[name] = earlier
                raise
            else:
                attempt.results.clear()
                self._finished[name] = graph, step
            finally:
                CALLER.reset(before)
                if outer:  # A subgraph without a checkpointer calls its models again in each run of the outer node.
                    outer.attempt.has_unrecorded |= attempt.has_new_answers or attempt.has_unrecorded

    @contextmanager
    def _comparing(self, scope: WorkScope) -> Generator[None]:
        """Compare the messages of a durable turn's node with those of its earlier runs."""
        ctx = self.turn.ctx
        if not isinstance(ctx, TurnContext):
            yield
            return
        attempt = ctx.recorded_attempt(f"node {scope.key}")
        attempt.start()
        with attempt.entered():
            try:
                yield
            except Exception as error:
                mark_if_keyed(error, attempt)
                raise

    @asynccontextmanager
    async def planning(self, attempt: NodeAttempt) -> AsyncGenerator[None]:
        """Copy a node's model answers and tool results to the journal when the node ends.

        A reopened turn has to start the graph again if another message has used the session in the meantime. With
        these records, it skips the finished calls, and the other calls have the same keys.
        """
        try:
            yield
        except Exception as error:
            await self._finish_comparing(error)
            if attempt.follows_model and not isinstance(error, GraphInterrupt):
                await self._store_plan(attempt)
            raise
        await self._finish_comparing(None)
        await self._store_plan(attempt)

    async def _finish_comparing(self, error: Exception | None) -> None:
        if self.turn.durable and self.turn._in_loop() and (attempt := running_attempt()) is not None:
            await attempt.finish(error)

    async def _store_plan(self, attempt: NodeAttempt) -> None:
        if not (self.turn.durable and self.turn._in_loop()):
            return
        answers = attempt.plan()
        for plan in ({"answers": answers, "results": dict(attempt.results)}, {"answers": answers}):
            data = zlib.compress(json.dumps(plan).encode())
            if any(plan.values()) and len(data) <= await step_room(self.turn.ctx):
                await positional_step(self.turn.ctx, f"plan {len(self._plans())}", bytes, data)
                return

    def _plans(self) -> list[bytes]:
        ctx = self.turn.ctx
        plans = list[bytes]()
        while isinstance(ctx, TurnContext) and (plan := ctx.recorded(f"plan {len(plans)}")):
            plans.append(plan)
        return plans

    def _scope(self, metadata: Mapping[str, Any]) -> WorkScope:
        parent = SCOPE.get()
        caller = CALLER.get()
        namespace = metadata["langgraph_checkpoint_ns"]
        step = metadata["langgraph_step"]
        if caller is None or metadata["langgraph_path"][-1] is True:  # A `@task` has the step of its caller.
            step = 0 if caller else step - self.first_step
        subgraph = [each for each in namespace.split("|") if each.isdigit()]
        position = parent.placed(json.dumps([subgraph, step, metadata["langgraph_node"], metadata["langgraph_path"]]))
        # The nodes of graphs with threads of their own can have equal positions.
        namespaces = self._namespaces.setdefault(parent, defaultdict(list))[position]
        if namespace not in namespaces:
            namespaces.append(namespace)
        return parent.child(f"{position} {namespaces.index(namespace)}")

    def _record(self, name: str) -> dict[str, Any]:
        node = self._nodes.get(name, {})
        return node.record() if isinstance(node, NodeAttempt) else node

    def _forget(self, name: str) -> None:
        for each in [each for each in list(self._nodes) if each.startswith(name)]:
            self._nodes.pop(each, None)
            self._finished.pop(each, None)


class ChainTracker(BaseCallbackHandler):
    """Maintains `NodeAttempt.chains`, which shows whether a node runs several runnables at once."""

    raise_error = run_inline = True
    ignore_llm = ignore_chat_model = True  # pyright: ignore

    def on_chain_start(self, serialized: Any, inputs: Any, *, run_id: UUID, **kwargs: Any) -> None:
        is_node = any(tag.startswith("graph:step:") for tag in kwargs.get("tags") or ())
        if (caller := CALLER.get()) and not is_node:
            caller.attempt.chains[run_id] = kwargs.get("parent_run_id")

    def on_chain_end(self, outputs: Any, *, run_id: UUID, **kwargs: Any) -> None:
        if caller := CALLER.get():
            caller.attempt.chains.pop(run_id, None)

    def on_chain_error(self, error: BaseException, *, run_id: UUID, **kwargs: Any) -> None:
        if not isinstance(error, GraphInterrupt):  # A runnable that starts after an interrupt runs concurrently too.
            self.on_chain_end(None, run_id=run_id)


class _RecordedNode:
    """Stands in for the runnable of a task. LangGraph calls one of its methods for each attempt."""

    def __init__(self, node: Any, recorder: NodeRecorder) -> None:
        self._node = node
        self._recorder = recorder
        self._subgraph_calls = Counter[str]()
        function = getattr(node, "steps", [node])[0]
        self._is_blocking = bool(getattr(function, "func", None)) and isinstance(
            getattr(function, "afunc", None), partial
        )

    def invoke(self, given: Any, config: Any) -> Any:
        mark_start(is_blocking=True)
        with self._recorder.running(config, self._subgraph_calls) as attempt:
            return self._node.invoke(given, attempt.config)

    async def ainvoke(self, given: Any, config: Any) -> Any:
        mark_start(is_blocking=self._is_blocking)
        with self._recorder.running(config, self._subgraph_calls) as attempt:
            async with self._recorder.planning(attempt):
                return await self._node.ainvoke(given, attempt.config)

    async def astream(self, given: Any, config: Any) -> AsyncIterator[Any]:
        mark_start(is_blocking=self._is_blocking)
        with self._recorder.running(config, self._subgraph_calls) as attempt:
            async with self._recorder.planning(attempt):
                async for chunk in self._node.astream(given, attempt.config):
                    yield chunk


def _running_recorder() -> NodeRecorder | None:
    recorder = RECORDER.get()
    return None if recorder is None or recorder.turn._ended else recorder


def _recording(run: Any) -> Any:
    @wraps(run)
    def recorded(task: Any, *args: Any, **options: Any) -> Any:
        if (recorder := _running_recorder()) is not None:
            task = replace(task, proc=_RecordedNode(task.proc, recorder))
        return run(task, *args, **options)

    return recorded


def _waiting_out_outages(run: Any) -> Any:
    """Run a node again as a takeover does, once the graph's own retry policy has given up."""

    @wraps(run)
    async def waiting(task: Any, *args: Any, **options: Any) -> Any:
        if (recorder := _running_recorder()) is None or not recorder.turn.durable:
            return await run(task, *args, **options)

        async def attempt() -> Any:
            nonlocal task
            try:
                return await run(task, *args, **options)
            except Exception:
                # LangGraph finds a finished `@task` by its number, and resumes a subgraph only if it is told to.
                object.__setattr__(task.config["configurable"]["__pregel_scratchpad"], "call_counter", count().__next__)
                task = replace(
                    task, config=langchain_config.patch_config(task.config, configurable={"__pregel_resuming": True})
                )
                raise

        metadata = task.config["metadata"]
        name = (
            f"the node {task.name} in step {metadata['langgraph_step']} {fingerprint(metadata['langgraph_path'])[:8]}"
        )
        return await outlasting_in(recorder.turn, name, attempt)

    return waiting


def _marking_start(prepare: Any) -> Any:
    @wraps(prepare)
    def marked(*args: Any, **options: Any) -> Any:
        if _running_recorder() is not None:
            mark_start(is_blocking=is_blocking() or asyncio._get_running_loop() is None)
        return prepare(*args, **options)

    return marked


_runnable._set_config_context = _marking_start(_runnable._set_config_context)
langchain_config._set_config_context = _marking_start(langchain_config._set_config_context)
_runner.run_with_retry = _recording(_runner.run_with_retry)
_runner.arun_with_retry = _waiting_out_outages(_recording(_runner.arun_with_retry))

# pyright: reportPrivateUsage=false
"""`HostedTurn`, through which an adapter uses the bus, and `Adapter`, the base class of adapters.

A framework runs in tasks and threads of its own, while the reply is a generator. `streamed` connects them with a queue.
Each sender waits until its chunk has been yielded, because a durable turn counts the chunks between its steps.
"""

from __future__ import annotations

import asyncio
import json
import threading
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from contextlib import aclosing, suppress
from contextvars import ContextVar
from functools import partial
from types import SimpleNamespace
from typing import Any, ClassVar

from ..._concurrency._abandoned_tasks import let_go
from ..._concurrency._tasks import cancel_and_wait, spawn
from ..._lowlevel import call_scope
from ..._lowlevel.storage import TurnContext, positional_pieces
from ..._text._strings import clip
from ...approvals import asks_for, question_of
from ...errors import (
    AgentBusError,
    CheckpointInvalid,
    ConfigurationError,
    HandlerFailed,
    Refused,
    error_text,
)
from .._chat_types import AROUND, IMAGE, Call, Image, ToolDefinition, bytes_of
from .._durable_steps import goes_on
from .._outages import causes, outlasting, patient_step, rewinding
from .._paragraphs import Paragraphs
from .._remote_errors import own_errors
from .._wire_messages import Ask, Part
from ..models._context_overflow_errors import overflow_in
from ..sessions import Session, SessionFull
from ..tools import Toolbox
from ..tools._direct_call_approval import GATE
from ..tools._earlier_calls import reference_in_view
from ..tools._outages import raise_if_desk_is_unavailable
from ..tools._result_formatting import has_secrets, whole_text_of
from ..tools._retried_calls import RetriedCalls
from ..tools._tool_call_approval import discreet, lasting, together, unapproved_result, wait_for
from ..tools._tool_spec import ToolSpec
from ._calls import FrameworkCall, ModelCall, ToolCall, TurnCosts
from ._history import MessageFormat, NativeHistory, StoredMessage, encodings
from ._large_results import packed, unpacked
from ._request_fitting import TurnFitting
from ._work_scopes import SCOPE, WorkScope, next_scope

STOP_S = 3.0
"""Seconds that a framework has to stop after its cancellation."""

CURRENT: ContextVar[HostedTurn | None] = ContextVar("agentbus_hosted_turn", default=None)
_chunks: ContextVar[asyncio.Queue[Part | None]] = ContextVar("agentbus_hosted_chunks")


class Adapter(ABC):
    """Runs the agent of one framework. Pass an instance of your subclass to `Hosted`.

    Attributes:
        framework: The framework's name, which is stored with each history and must not change.
        durable: Whether durable turns work, which requires `HostedTurn.step` around every model call and tool call.
    """

    framework: ClassVar[str]
    durable: ClassVar[bool] = False
    _format: ClassVar[MessageFormat[Any] | None] = None

    @abstractmethod
    async def run(self, turn: HostedTurn) -> None:
        """Answer one question, and store the history.

        The method is cancelled if the caller stops waiting.

        If the context overflows before anything was sent, it is called again with the newer half of the history.
        """


class HostedTurn:
    """One question to a hosted agent. `Hosted` creates it, and passes it to `Adapter.run`.

    Attributes:
        ctx: The context of the request.
        session: The name of the session.
        durable: Whether `step` stores its results.
        text: The question, after a transcript of any client history or system messages that the session lacks.
        images: The attachments of the question.
        deps: The result of `Hosted(deps=...)`, or None.
        tools: The tools that ``Hosted(tools=...)`` selects.
        streams: See `Hosted.streams`.
        options: See `Hosted.run_options`.
    """

    def __init__(self, session: Session, history: NativeHistory, costs: TurnCosts, box: Toolbox) -> None:
        self.ctx = session.ctx
        self.session = session.name
        self.durable = isinstance(self.ctx, TurnContext)
        self.text = ""
        self.images: Sequence[Image] = ()
        self.deps: Any = None
        self.tools: Sequence[ToolDefinition] = box.offers
        self.streams = True
        self.options: Mapping[str, Any] = {}
        self._first_event = self.ctx.first_event_id if isinstance(self.ctx, TurnContext) else ""
        self._ask = Ask()
        self._approval = ""
        self._store_limit = 0
        self._charges_inner_runs = False
        self._output: str | None = None
        self._paragraphs = Paragraphs()
        self._fitting = TurnFitting(history, costs)
        self._history = history
        self._costs = costs
        self._box = box
        self._retries = RetriedCalls(self.ctx, session.said)
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._open: dict[object, Future[BaseException | None]] = {}
        self._model_keys: set[object] = set()
        self._begun = self._ended = self._has_called_tools = False
        self._answers_refusal: Callable[[ToolSpec], bool] = lambda _: False

    def history[T](self, parse: Callable[[list[Any], Any], T]) -> T:
        """Load the messages and the state that `save` has stored, and return ``parse(messages, state)``.

        Raises:
            CheckpointInvalid: `parse` has raised, or another framework has stored the history.
        """
        try:
            return parse(*self._history.read())
        except Exception as error:
            raise CheckpointInvalid(
                f"the history of session {self.session!r} cannot be read ({type(error).__name__}: "
                f"{clip(error_text(error), 300)}). It is unchanged. Use the version of the framework that stored it, "
                f"use another session, or delete it with `agentbus session rm {self.ctx.me} SESSION "
                f"--realm {self.ctx.realm}`"
            ) from error

    async def save(self, messages: Sequence[StoredMessage], state: Any = None) -> None:
        """Store the whole history, and a `state` of JSON values. Above the size limit, the oldest turns are dropped."""
        with own_errors():
            await patient_step(self.ctx, "store messages", partial(self._store_once, messages, state))

    async def say(self, output: object) -> None:
        """Send the next chunk of the answer. A value that is not a string is sent as JSON."""
        if text := whole_text_of(output):
            await self._send(Part(text=text.encode("utf-8", "replace").decode()))

    def model_call(self, request: str, longest: int | None = None, name: str = "") -> ModelCall:
        """Return the context manager for one model call.

        Args:
            request: The instructions, messages and tools in any text form. Budgets reserve one token for each byte.
            longest: The framework's own limit for the tokens of the answer.
            name: The name of the model, for metrics.
        """
        size = bytes_of(request) + 4 * AROUND
        for image in self._history.images:
            data = next((data for _, data in encodings(image) if data in request), None)
            size += 0 if data is None else IMAGE - len(data)
        return ModelCall(self.ctx, self.session, self._costs, name or "model", max(size, AROUND), longest or 0)

    def tool_call(self, name: str, arguments: str, schema: Mapping[str, Any] | None) -> ToolCall:
        """Return the context manager for one call of a tool that the framework itself runs.

        `schema` is the JSON Schema of the tool's arguments. If it is None, or marks an argument as secret, the
        arguments and the result are not recorded.
        """
        return ToolCall(self.ctx, self._send, name, arguments, schema)

    async def call_tool(self, name: str, arguments: str | Mapping[str, Any]) -> str:
        """Call one of `tools` over the bus. Return its result, or the reason for its failure, as text for the model."""
        return await self._call(self._box, name, arguments)

    async def step(self, name: str, work: Callable[[], Awaitable[Any]], *, again: str = "") -> Any:
        """Await ``work()``, which makes one model call or tool call, and return its result of JSON values.

        A resumed durable turn replays the stored result and chunks instead. `name` and `again` work as in
        `step_in_pieces`. The work is repeated while its `model_call` fails because of an outage.
        """
        ctx = self.ctx
        if not isinstance(ctx, TurnContext):
            return await work()
        results: list[Any] = []

        async def run() -> None:
            value = await outlasting(ctx, name, rewinding(ctx, work), self._costs.is_model_outage)
            results.extend(await packed(ctx, value))

        async def recorded() -> AsyncGenerator[Any]:
            async with aclosing(streamed(run)) as parts:
                async for part in parts:
                    yield part.text or {"tool": part.tool, "waits_for": part.waits_for, "question_id": part.question_id}
            yield results

        try:
            async with aclosing(positional_pieces(self.ctx, name, recorded, again=again)) as pieces:
                async for piece in pieces:
                    if isinstance(piece, list):
                        results = piece  # pyright: ignore[reportUnknownVariableType]
                    elif piece:
                        await self._send(Part(text=piece) if isinstance(piece, str) else Part(**piece))
        except HandlerFailed as error:
            raise error.__cause__ or error from None  # the framework needs its own exception
        return await unpacked(ctx, results)

    def begin(self, key: object, call: ModelCall | ToolCall) -> Future[None]:
        """Enter a `model_call` or `tool_call` under a hashable `key`, from a framework's callback in any thread.

        Wait for the returned future before the call. Without `end`, the context manager exits when the turn ends.
        """
        entered, ended = Future[None](), self._open.setdefault(key, Future())
        if isinstance(call, ModelCall):
            self._model_keys.add(key)
        entered.set_running_or_notify_cancel()
        held = self._submit(partial(_hold, call, entered, ended))
        held.add_done_callback(lambda _: entered.done() or entered.set_exception(_error_of(held)))
        return entered

    def end(self, key: object, error: BaseException | None = None) -> None:
        """Exit the context manager of this key, if any, from any thread."""
        if (ended := self._open.pop(key, None)) and ended.set_running_or_notify_cancel():
            ended.set_result(error)
            self._costs.failures += [error] if error and key in self._model_keys else []

    async def _run(self, adapter: Adapter) -> None:
        CURRENT.set(self)
        GATE.set(self._gate)
        with call_scope(self.ctx, "hosted turn", "", read_only=True) as root:  # A handler may run several turns.
            SCOPE.set(WorkScope(self.ctx, self._loop, root.key))
        self._charges_inner_runs = adapter._format is not None  # any other adapter charges its calls itself
        while True:
            try:
                await adapter.run(self)
                return
            except Exception as error:
                if self._has_called_tools and any(isinstance(each, SessionFull) for each in causes(error)):
                    await self._after_failure(error, self._history.mark_full)
                if (failure := self._costs.model_error(error)) is None:
                    raise
                # The framework may have put the history where the shortening of a single request does not find it.
                repeats = not (self._begun or self._fitting.has_dropped) and overflow_in(error) is not None
                if not (repeats and self._history.session.overflow != "refuse" and self._history.shorten()):
                    raise failure from error

    async def _store_once(self, messages: Sequence[StoredMessage], state: Any) -> None:
        if not self._history.is_stored():
            await self._history.store(messages, state)

    async def _finish(self, output: str, *, was_streamed: bool, separator: str = "") -> None:
        """Record the final output for callers that do not stream, and send it unless it was streamed."""
        self._output = output.encode("utf-8", "replace").decode()
        if output and not was_streamed:
            await self.say(separator + output)

    async def _after_failure(self, error: BaseException, store: Callable[[], Awaitable[None]]) -> None:
        """Store what a failed or cancelled turn has done, unless another process continues the turn."""
        with suppress(AgentBusError, TimeoutError):
            async with asyncio.timeout(STOP_S - 0.5):
                if isinstance(error, Exception) or not await goes_on(self.ctx):
                    await store()

    async def _close(self) -> None:
        """Cancel the remaining work of the turn. A call that has ended still settles its actual cost."""
        self._ended, self._charges_inner_runs = True, False
        await cancel_and_wait(*self._tasks)

    async def _send(self, part: Part) -> None:
        self._begun = True
        self._has_called_tools |= bool(part.tool)
        part.text = self._paragraphs.add(part.text)
        queue = _chunks.get()
        queue.put_nowait(part)
        await queue.join()

    def _in_loop(self) -> bool:
        return threading.get_ident() == self._thread

    def _check_running(self) -> None:
        if self._ended:
            raise Refused(f"the turn of agent {self.ctx.me!r} has ended, so it cannot make further calls")

    def _submit[T](self, work: Callable[[], Awaitable[T]]) -> Future[T]:
        """Run `work` in the node's event loop until the turn ends."""

        async def tracked() -> T:
            self._check_running()
            task = asyncio.current_task()
            assert task is not None
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            return await work()

        self._check_running()
        return asyncio.run_coroutine_threadsafe(tracked(), self._loop)

    async def _on_loop[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Await `work` in the node's event loop, from any event loop."""
        return await (work() if self._in_loop() else asyncio.wrap_future(self._submit(work)))

    async def _call(self, box: Toolbox, name: str, arguments: str | Mapping[str, Any], call_id: str = "") -> str:
        await self._send(Part(tool=name))
        written = arguments if isinstance(arguments, str) else json.dumps(arguments)
        reference = reference_in_view(name, call_id)
        with next_scope(name, written).entered():
            return await self._reporting_waits(self._retries.call(box, Call("", name, written), reference))

    async def _reporting_waits(self, work: Coroutine[Any, Any, Any], scope: str = "") -> Any:
        """Await `work`. An approval that it requests counts for a repeated call with the same session and `scope`."""
        session = lasting(self.session, self._history.session._branch, self.ctx)
        async with aclosing(together(session and session + scope, [work])) as pieces:
            async for piece in pieces:
                if not isinstance(piece, str):
                    return piece[0]
                await self._send(Part(waits_for=piece, question_id=question_of(piece)))
        return None

    def _gate(self, tool: ToolSpec, arguments: Mapping[str, Any], blocks: bool) -> Future[str | None]:
        """See `Gate`."""
        assert tool.approval is not None
        name, answers = tool.offer.name, self._answers_refusal(tool)
        rule = discreet(tool.approval) if has_secrets(tool.offer) else tool.approval

        async def refusal() -> str | None:
            try:
                return await self._reporting_waits(wait_for(rule, name, arguments, self.ctx))
            except (AgentBusError, ValueError) as error:
                raise_if_desk_is_unavailable(name, error)
                return str(unapproved_result(name, error))

        async def approve() -> str | None:
            with next_scope(f"approve {name}", arguments).entered():
                text = await patient_step(self.ctx, "approve", refusal)
            if text and not answers:
                raise Refused(text)
            return text

        if not (blocks and self._in_loop()):
            return self._submit(approve)
        if asks_for(rule.when, SimpleNamespace(**arguments), self.ctx.log.bind(tool=name)):
            raise ConfigurationError(
                f"{name} needs an approval, and cannot wait for it in the event loop. Make it `async def`, or call it "
                "with asyncio.to_thread"
            )
        passed = Future[str | None]()
        passed.set_result(None)
        return passed


async def streamed(work: Callable[[], Coroutine[Any, Any, None]]) -> AsyncGenerator[Part]:
    """Run `work` in a task, and yield the chunks that it sends. Closing the generator cancels the task."""
    queue: asyncio.Queue[Part | None] = asyncio.Queue()

    async def run() -> None:
        _chunks.set(queue)
        await work()

    task = spawn(run(), "hosted agent", expected=Exception)
    task.add_done_callback(lambda _: queue.put_nowait(None))
    try:
        while (part := await queue.get()) is not None:
            yield part
            queue.task_done()
        task.result()
    finally:
        if task.cancel():
            await asyncio.wait({task}, timeout=STOP_S)
        if not task.done():
            let_go(task)


async def _hold(call: FrameworkCall, entered: Future[None], ended: Future[BaseException | None]) -> None:
    await call.__aenter__()
    entered.set_result(None)
    error: BaseException | None = asyncio.CancelledError()
    with suppress(asyncio.CancelledError):
        await asyncio.wrap_future(ended)
    if ended.done() and not ended.cancelled():
        error = ended.result()
    await call.__aexit__(error and type(error), error, None)


def _error_of(held: Future[None]) -> BaseException:
    return (None if held.cancelled() else held.exception()) or Refused("the turn has ended before the call started")

"""`A2aAgent`, which makes an external A2A agent answer `Ask` like any other agent.

The server chooses the id of a conversation, so the id is stored for each session. A server that does not stream is
polled, and so is a task whose stream broke.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from hashlib import sha256
from itertools import count
from typing import cast
from uuid import uuid4

import httpx
from a2a import types as a2a
from a2a.client import Client, ClientCallContext, ClientConfig, create_client
from a2a.client.errors import A2AClientError
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH
from a2a.utils.errors import A2AError

from .._backoff import backoff_s
from ..agents._agent import Agent
from ..agents._decorators import lifespan, rpc
from ..agents._handler_context import Context
from ..conversations import Ask, Part
from ..conversations.sessions._open_and_list import BUCKET, BUCKET_BYTES
from ..errors import AgentBusError, DeadlineExceeded, HandlerFailed, NoResponders, Refused, TurnCancelled, Unauthorized
from ..messaging._site_placement import site_of
from ..storage import Bucket
from ..storage._store_access import get_confirmed
from ._a2a_task import ENDED, text_of_part
from ._external import CONNECT_S, cause_of, checked_headers, checked_url

CONCURRENCY = 1024
CANCEL_S = 2.0
AWAY_S = 60.0
"""Seconds for which we ask again for a task whose server does not answer."""
CONTEXT_S = 30 * 86_400
"""Seconds after the last question of a session for which the server's id of the conversation is stored."""


def _joined(parts: Sequence[Part]) -> Part:
    return Part(text="".join(part.text for part in parts))


class A2aAgent(Agent):
    """Passes each `Ask` to an external A2A agent, and streams its answer.

    An `Ask` is a request that contains a question. Questions with the same `Ask.session` continue one conversation. If
    the external agent needs more input, the caller receives the external agent's follow-up question as the answer. The
    next `Ask` in that session then continues the same A2A task. If the caller stops waiting or its deadline passes, the
    A2A task is cancelled. An `A2aAgent` starts even if the external agent's server is down.

    Args:
        url: The base URL of the external agent. Its A2A agent card is read from ``/.well-known/agent-card.json`` under
            this URL.
        headers: The HTTP headers of each request, such as ``{"Authorization": "Bearer KEY"}``.

    Raises:
        ConfigurationError: An argument is not valid.
    """

    def __init__(self, url: str, *, headers: Mapping[str, str] | None = None) -> None:
        self._url = checked_url(url, "https://example.org/a2a/assistant").removesuffix(AGENT_CARD_WELL_KNOWN_PATH)
        self._headers = checked_headers(headers)
        self._client: Client | None = None
        self._bucket: Bucket | None = None

    @lifespan
    async def _connect(self, ctx: Context) -> AsyncIterator[None]:
        timeout, limits = httpx.Timeout(CONNECT_S, read=None), httpx.Limits(max_connections=None)
        async with httpx.AsyncClient(headers=self._headers, timeout=timeout, limits=limits) as self._http:
            yield

    @rpc(Ask, Part, concurrency=CONCURRENCY, join=_joined)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        """Asks the external agent."""
        if ask.attachments:
            raise Refused(f"agent {ctx.me!r} passes only text to its A2A server. Leave out the attachments")
        key = f"{ctx.me}.contexts.{sha256(ask.session.encode()).hexdigest()[:40]}"
        entry = await get_confirmed(await self._storage(ctx), key) if ask.session else None
        message = a2a.Message.FromString(entry.value if entry else b"")
        message.MergeFrom(a2a.Message(message_id=uuid4().hex, role=a2a.Role.ROLE_USER, parts=[a2a.Part(text=ask.text)]))
        task = _RemoteTask()
        try:
            async with aclosing(self._events(message, task, ctx)) as events:
                async for event in events:
                    for part in task.read(event):
                        yield part
        except (A2AError, httpx.HTTPError, ValueError, TimeoutError) as error:
            self._client = None  # The next question reads the card again, because the server may have moved.
            raise _converted(error, ctx.me, started=bool(task.id)) from None
        finally:
            if task.id and not task.settled:
                await self._cancel(task.id, ctx)
            if ask.session and (entry or task.context_id):
                waits = task.state == a2a.TaskState.TASK_STATE_INPUT_REQUIRED
                kept = a2a.Message(context_id=task.context_id or message.context_id, task_id=task.id if waits else "")
                await (await self._storage(ctx)).put(key, kept.SerializeToString(), ttl_s=CONTEXT_S)
        task.raise_failure()

    async def _events(
        self, message: a2a.Message, task: _RemoteTask, ctx: Context
    ) -> AsyncGenerator[a2a.StreamResponse, None]:
        client = await self._connected()
        context = ClientCallContext(service_parameters={"traceparent": ctx.trace} if ctx.trace else None)
        sent = client.send_message(a2a.SendMessageRequest(message=message), context=context)
        try:
            async with aclosing(cast("AsyncGenerator[a2a.StreamResponse, None]", sent)) as events:
                async for event in events:
                    yield event
                    if task.settled:
                        return
        except A2AClientError:
            if not task.id:
                raise
        if not task.id:
            raise A2AClientError("the answer ended without a task or a message")
        answered_at = ctx.now()
        for step in count():
            await asyncio.sleep(backoff_s(step, 0.05, 2.0))
            try:
                async with asyncio.timeout(CONNECT_S):
                    current = await client.get_task(a2a.GetTaskRequest(id=task.id), context=context)
            except (A2AClientError, TimeoutError):
                if ctx.now() - answered_at > AWAY_S:
                    raise
                continue
            answered_at = ctx.now()
            yield a2a.StreamResponse(task=current)
            if task.settled:
                return

    async def _connected(self) -> Client:
        if self._client is None:
            bindings = ["JSONRPC", "HTTP+JSON"]
            config = ClientConfig(httpx_client=self._http, polling=True, supported_protocol_bindings=bindings)
            async with asyncio.timeout(CONNECT_S):
                self._client = await create_client(self._url, config)
        return self._client

    async def _cancel(self, task_id: str, ctx: Context) -> None:
        with suppress(
            A2AError, httpx.HTTPError, ValueError, TimeoutError
        ):  # The task has ended, or the server is away.
            async with asyncio.timeout(CANCEL_S):
                await (await self._connected()).cancel_task(a2a.CancelTaskRequest(id=task_id))

    async def _storage(self, ctx: Context) -> Bucket:
        if self._bucket is None:
            self._bucket = await Bucket.open(
                ctx.transport, BUCKET, realm=ctx.realm, max_bytes=BUCKET_BYTES, site=site_of(ctx.transport)
            )
        return self._bucket


def _converted(error: Exception, agent: str, *, started: bool) -> AgentBusError:
    """Return the agentbus error that shows the caller whether a retry can help."""
    cause, server = error.__cause__, f"the A2A server of agent {agent!r}"
    status = cause.response.status_code if isinstance(cause, httpx.HTTPStatusError) else 0
    if status in (401, 403):
        return Unauthorized(f"{server} answered with status {status}. Check headers=")
    if started:
        return DeadlineExceeded(f"{server} has lost the task, which may be partly done ({cause_of(error)})")
    if (
        isinstance(cause, httpx.ConnectError | httpx.ConnectTimeout)
        or isinstance(error, TimeoutError)
        or status in (429, 502, 503)
    ):
        return NoResponders(f"{server} is not available ({cause_of(error)}). Try again later, or check url=")
    return HandlerFailed(f"{server} did not take the message ({cause_of(error)})", error_type="A2AError")


class _RemoteTask:
    """Converts the events of one task to parts. A snapshot of the task repeats text, which is not passed on twice."""

    def __init__(self) -> None:
        self.id = self.context_id = ""
        self._status = a2a.TaskStatus()
        self._texts: dict[str, list[str]] = {}  # by the id of the artifact

    @property
    def state(self) -> a2a.TaskState:
        return self._status.state

    @property
    def settled(self) -> bool:
        """Whether the task will not continue by itself."""
        return self.state in ENDED or self.state == a2a.TaskState.TASK_STATE_INPUT_REQUIRED

    def read(self, event: a2a.StreamResponse) -> Iterator[Part]:
        if event.HasField("message"):
            self.context_id = event.message.context_id or self.context_id
            self._status = a2a.TaskStatus(state=a2a.TaskState.TASK_STATE_COMPLETED)
            yield Part(text=_text_of_parts(event.message.parts))
        elif event.HasField("task"):
            self.id, self.context_id = event.task.id, event.task.context_id
            for artifact in event.task.artifacts:
                yield from self._read_artifact(artifact, append=False)
            yield from self._read_status(event.task.status)
        elif event.HasField("status_update"):
            self.id, self.context_id = event.status_update.task_id, event.status_update.context_id
            yield from self._read_status(event.status_update.status)
        elif event.HasField("artifact_update"):
            self.id, self.context_id = event.artifact_update.task_id, event.artifact_update.context_id
            yield from self._read_artifact(event.artifact_update.artifact, append=event.artifact_update.append)

    def raise_failure(self) -> None:
        text = _text_of_parts(self._status.message.parts) or "the A2A server gave no reason"
        if self.state == a2a.TaskState.TASK_STATE_FAILED:
            raise HandlerFailed(text, error_type="TaskFailed")
        if self.state == a2a.TaskState.TASK_STATE_REJECTED:
            raise Refused(text)
        if self.state == a2a.TaskState.TASK_STATE_CANCELED:
            raise TurnCancelled("the task was cancelled at the A2A server")

    def _read_artifact(self, artifact: a2a.Artifact, *, append: bool) -> Iterator[Part]:
        separator = "\n" if self._texts and artifact.artifact_id not in self._texts else ""
        before, text = self._texts.setdefault(artifact.artifact_id, []), _text_of_parts(artifact.parts)
        new = text if append else text.removeprefix("".join(before))
        if not append:
            before.clear()
        before.append(text)
        if new:
            yield Part(text=separator + new)

    def _read_status(self, status: a2a.TaskStatus) -> Iterator[Part]:
        changed, self._status = status.state != self.state, status
        text = _text_of_parts(status.message.parts)
        if status.state == a2a.TaskState.TASK_STATE_AUTH_REQUIRED and changed:
            yield Part(waits_for="authorization")
        elif status.state == a2a.TaskState.TASK_STATE_INPUT_REQUIRED and text:
            yield Part(text=f"\n{text}" if self._texts else text)
        elif status.state == a2a.TaskState.TASK_STATE_COMPLETED and text and not self._texts:
            yield Part(text=text)


def _text_of_parts(parts: Iterable[a2a.Part]) -> str:
    return "".join(map(text_of_part, parts))

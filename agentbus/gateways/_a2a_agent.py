"""`A2aAgent`, which makes an external A2A agent answer `Ask` like any other agent.

The server chooses the id of a conversation, so the id is stored for each session. A server that does not stream is
polled, and so is a task whose stream broke.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing, suppress
from hashlib import sha256
from itertools import count
from typing import ClassVar, cast
from uuid import uuid4

import httpx2
from a2a import types as a2a
from a2a.client import Client, ClientCallContext, ClientCallInterceptor, ClientConfig, create_client
from a2a.client.auth import AuthInterceptor, CredentialService
from a2a.client.errors import A2AClientError, AgentCardResolutionError
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH
from a2a.utils.errors import A2AError, InternalError
from mcp.client.auth import OAuthFlowError
from mcp.client.oauth import OAuthError, OAuthUnavailableError

from .._concurrency._backoff import backoff_s
from .._lowlevel import site_of
from .._lowlevel.storage import UnconfirmedBucket, get_confirmed
from ..agents._agent import Agent
from ..agents._decorators import lifespan, rpc
from ..agents._handler_context import Context
from ..conversations import Ask, Part
from ..conversations.sessions._open_and_list import BUCKET, BUCKET_BYTES, LIMIT
from ..conversations.sessions._supplied_history import (
    chat_digest,
    check_history,
    pinned_messages,
    transcript,
    with_transcript,
)
from ..errors import AgentBusError, DeadlineExceeded, HandlerFailed, NoResponders, Refused, Unauthorized
from ..storage import Bucket
from ._a2a_remote_task import RemoteTask
from ._credential_scope import WITHHELD, CredentialScopedClient, checked_origins, origin_of
from ._external import (
    CONNECT_S,
    LOGIN_S,
    SameOriginClient,
    cause_of,
    checked_auth,
    checked_headers,
    checked_url,
    describe_status,
)

CONCURRENCY = 1024
CANCEL_S = 2.0
AWAY_S = 60.0
"""Seconds for which we ask again for a task whose server does not answer."""
CONTEXT_S = 30 * 86_400
"""Seconds after the last question of a session for which the server's id of the conversation is stored."""
CHAT = "agentbus.chat"
"""The stored metadata key for the digest of the supplied history that the server's conversation continues."""
TRANSIENT = (A2AClientError, InternalError)
"""The errors after which a task may still be running. A stopping gateway ends its streams with `InternalError`."""
OAUTH_ERRORS = (OAuthError, OAuthFlowError)
FAILURES = (A2AError, httpx2.HTTPError, ValueError, TimeoutError, *OAUTH_ERRORS)


def _joined(parts: Sequence[Part]) -> Part:
    return Part(text="".join(part.text for part in parts))


class A2aAgent(Agent):
    """Passes each `Ask` to an external A2A agent, and streams its answer.

    It starts even if the server is down. See docs/guides/a2a.md.

    An `Ask.history` that the server's conversation does not continue starts a new conversation, whose first message has
    the history's newest 256 KiB as text.

    An empty history, as in a title request, never replaces the conversation, which lasts until 30 days after its last
    question. A task that needs input is continued even after an outage. If the connection breaks, the task is polled
    for the remaining text. Redirects and interactive logins work as for `McpTools`.

    * An artifact, or the closing message of a task, becomes `Part.text`. Data becomes JSON, and a file becomes its
      address or a note that it was left out.
    * A status message becomes `Part.status`, and also the answer if the task completes without other text.
    * If the task needs authorization, the reply stays open, and has ``Part(waits_for="authorization")`` with the
      server's message, such as a login link.
    * An unreachable server, status 429 and status 503 raise `NoResponders`. Refused credentials raise `Unauthorized`.
    * A rejected, failed or cancelled task raises `Refused`, `HandlerFailed` or `TurnCancelled`, with the server's
      message.
    * If the task cannot be fetched for 60 s, or a proxy answers the question with 424, 502 or 504, the caller gets
      `DeadlineExceeded`, because the work may be partly done.

    Args:
        url: The base URL, under which ``/.well-known/agent-card.json`` is read.
        headers: As for `McpTools`.
        auth: As for `McpTools`, or a ``CredentialService`` of the A2A SDK.
        allow_origin: Additional origins that may receive `headers` and `auth`, such as ``https://api.example.org``. If
            the agent card names an origin that is neither listed here nor the origin of `url`, the questions are sent
            without credentials.

    Raises:
        ConfigurationError: An argument is not valid.
    """

    reads_history: ClassVar[bool] = True

    def __init__(
        self,
        url: str,
        *,
        headers: Mapping[str, str] | None = None,
        auth: httpx2.Auth | CredentialService | None = None,
        allow_origin: str | Sequence[str] = (),
    ) -> None:
        self._url = checked_url(url, "https://example.org/a2a/assistant").removesuffix(AGENT_CARD_WELL_KNOWN_PATH)
        self._headers = checked_headers(headers)
        self._credentials = auth if isinstance(auth, CredentialService) else None
        self._auth = None if isinstance(auth, CredentialService) else checked_auth(auth)
        self._allowed_origins = checked_origins(allow_origin)
        self._client: Client | None = None
        self._bucket: Bucket | None = None

    @lifespan
    async def _connect(self, ctx: Context) -> AsyncIterator[None]:
        timeout, limits = httpx2.Timeout(CONNECT_S, read=None), httpx2.Limits(max_connections=None)
        options = {"headers": self._headers, "auth": self._auth, "timeout": timeout, "limits": limits}
        if self._headers or self._auth is not None or self._credentials is not None:
            client = CredentialScopedClient(self._url, self._allowed_origins, **options)
        else:
            client = SameOriginClient(self._url, **options)
        async with client as self._http:
            yield

    @rpc(Ask, Part, concurrency=CONCURRENCY, join=_joined)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        """Asks the external agent."""
        if ask.attachments:
            raise Refused(f"agent {ctx.me!r} passes only text to its A2A server. Leave out the attachments")
        check_history(ask)
        remembers = bool(ask.session) and not ask.history.temporary
        key = f"{ctx.me}.contexts.{sha256(ask.session.encode()).hexdigest()[:40]}"
        entry = await get_confirmed(await self._storage(ctx), key) if remembers else None
        stored = a2a.Message.FromString(entry.value if entry else b"")
        # A chat program's request for a title must not replace the chat.
        single = ask.history.temporary or (
            ask.HasField("history") and not ask.history.messages and CHAT in stored.metadata
        )
        message, task = _message(ask, stored), RemoteTask()
        refused = False
        try:
            async with aclosing(self._events(message, task, ctx)) as events:
                async for event in events:
                    for part in task.read(event):
                        yield part
        except FAILURES as error:
            self._client = None  # The next question reads the card again, because the server may have moved.
            refused = bool(message.task_id) and _refuses_task(error)
            raise _converted(error, ctx.me, started=bool(task.id)) from None
        finally:
            if task.id and (not task.settled or (task.needs_input and single)):
                await self._cancel(task.id, ctx)
            if (
                remembers and not single and (task.id or task.settled or refused)
            ):  # Otherwise a waiting task still waits.
                kept = _continuation(ask, message, task)
                await (await self._storage(ctx)).put(key, kept.SerializeToString(), ttl_s=CONTEXT_S)
        task.raise_failure()

    async def _events(self, message: a2a.Message, task: RemoteTask, ctx: Context) -> AsyncGenerator[a2a.StreamResponse]:
        client = await self._connected()
        context = ClientCallContext(service_parameters={"traceparent": ctx.trace} if ctx.trace else None)
        sent = client.send_message(a2a.SendMessageRequest(message=message), context=context)
        try:
            async with aclosing(cast("AsyncGenerator[a2a.StreamResponse]", sent)) as events:
                async for event in events:
                    yield event
                    if task.settled:
                        return
        except TRANSIENT:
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
            except (*TRANSIENT, TimeoutError):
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
            interceptors: list[ClientCallInterceptor] = (
                [] if self._credentials is None else [AuthInterceptor(self._credentials)]
            )
            async with asyncio.timeout(LOGIN_S if self._auth else CONNECT_S):
                self._client = await create_client(self._url, config, interceptors)
        return self._client

    async def _cancel(self, task_id: str, ctx: Context) -> None:
        with suppress(*FAILURES):  # The task has ended, or the server is away.
            async with asyncio.timeout(CANCEL_S):
                await (await self._connected()).cancel_task(a2a.CancelTaskRequest(id=task_id))

    async def _storage(self, ctx: Context) -> Bucket:
        if self._bucket is None:
            self._bucket = await UnconfirmedBucket.open(
                ctx.transport, BUCKET, realm=ctx.realm, max_bytes=BUCKET_BYTES, site=site_of(ctx.transport)
            )
        return self._bucket


def _message(ask: Ask, stored: a2a.Message) -> a2a.Message:
    """Build the message for the server. It continues the stored conversation unless a supplied history differs."""
    lines = [f"user: {each.text}" for each in pinned_messages(ask)[:1]]
    if ask.HasField("history") and dict(stored.metadata).get(CHAT) != chat_digest(ask).hex():
        stored, lines = a2a.Message(), [*lines, *transcript(ask, LIMIT)]
    return a2a.Message(
        message_id=uuid4().hex,
        context_id=stored.context_id,
        task_id=stored.task_id,
        role=a2a.Role.ROLE_USER,
        parts=[a2a.Part(text=with_transcript(ask.text, lines))],
    )


def _continuation(ask: Ask, sent: a2a.Message, task: RemoteTask) -> a2a.Message:
    """Return what the next question of the session needs, in the form in which it is stored."""
    kept = a2a.Message(context_id=task.context_id or sent.context_id, task_id=task.id if task.needs_input else "")
    if ask.HasField("history") and (task.needs_input or task.state == a2a.TaskState.TASK_STATE_COMPLETED):
        kept.metadata[CHAT] = chat_digest(ask, task.answer).hex()
    return kept


def _response_of(error: Exception) -> httpx2.Response | None:
    return error.__cause__.response if isinstance(error.__cause__, httpx2.HTTPStatusError) else None


def _refuses_task(error: Exception) -> bool:
    """Return whether the server has refused the message itself, for example because its task has expired."""
    if isinstance(error, AgentCardResolutionError):
        return False
    if (response := _response_of(error)) is not None:
        return response.status_code in (400, 404, 409, 410, 422)
    return isinstance(error, A2AError) and not isinstance(error, TRANSIENT)


def _converted(error: Exception, agent: str, *, started: bool) -> AgentBusError:
    """Return the agentbus error that shows the caller whether a retry can help."""
    server, response = f"the A2A server of agent {agent!r}", _response_of(error)
    status = 0 if response is None else response.status_code
    cause = cause_of(error) if response is None else describe_status(response, response.text)
    if status in (401, 403) and response is not None and WITHHELD in response.request.extensions:
        origin = str(origin_of(response.request.url))
        return Unauthorized(
            f"{server} answered with HTTP status {status}. The credentials were not sent, because the agent card names "
            f"a different origin from url=. If you trust that origin, pass allow_origin={origin!r}"
        )
    if status in (401, 403):
        return Unauthorized(f"{server} answered with {cause}")
    if started:
        return DeadlineExceeded(f"{server} has lost the task, which may be partly done: {cause}")
    if isinstance(error, OAUTH_ERRORS) and not isinstance(error, OAuthUnavailableError):
        return Unauthorized(f"no token for {server} was issued ({cause}). Check auth=")
    if status in (424, 502, 504) and response is not None and response.request.method == "POST":
        return DeadlineExceeded(f"{server} may have received the message, but its proxy answered with {cause}")
    if (
        isinstance(error.__cause__, httpx2.ConnectError | httpx2.ConnectTimeout)
        or isinstance(error, TimeoutError | OAuthUnavailableError)
        or status in (424, 429, 502, 503, 504)
    ):
        return NoResponders(f"{server} is not available: {cause}. Try again later, or check url=")
    return HandlerFailed(f"{server} did not accept the message: {cause}", error_type="A2AError")

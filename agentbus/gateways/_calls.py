"""Every protocol reaches agents through this module, which applies the rules for users, sessions and quotas."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Sequence
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, Self

from google.protobuf.message import Message

from .._lowlevel import AnswerControl, with_request_id
from .._lowlevel.frames import UserSpeaker, refuses_id
from ..agents._streamed_replies import Answer
from ..conversations import Ask
from ..conversations.sessions._open_and_list import LIMIT, LONGEST, ONCE_S
from ..conversations.sessions._supplied_history import adapted, check_declared, check_history, has_history
from ..conversations.tools._codec import CallTool
from ..errors import AgentBusError, Refused
from ..users import User
from ._clients import Client
from ._draining import Drain, interrupted
from ._endings import Ending
from ._quota import ENTRY_BYTES, Quotas, SessionUse

if TYPE_CHECKING:
    from .. import BehaviorDescription


LOGGED_S = 7 * 86_400
"""Seconds for which a durable request counts, because the realm's log holds it for that long by default."""


class RequestKey(Protocol):
    """The ``Idempotency-Key`` of a request.

    Attributes:
        request_id: Equal in all attempts at the request, and different for any other request.
        is_retry: Whether an earlier attempt may have run, so that the agent must recognize the id.
    """

    request_id: str
    is_retry: bool

    async def set_repeatable(self, repeatable: bool) -> None:
        """Record whether the request may be sent again if this attempt fails. Raises the errors of the storage."""
        ...


class Caller:
    """The sender of one request.

    Attributes:
        client: The client, whose name and limits apply.
        user: The person, if the request has an OAuth token, or if the client is trusted to name its users.
        owner: The name under which the caller's sessions, tasks and keys are stored. No client's name contains ``=``.
        call: The request's call to an agent, once there is one.
        key: The request's idempotency key, if it has one.
    """

    __slots__ = ("call", "client", "key", "owner", "user")

    def __init__(self, client: Client, user: User | None = None) -> None:
        self.client, self.owner = client, client.name
        self.user: User | None = None
        self.call: Call[Any] | None = None
        self.key: RequestKey | None = None
        if user:
            self.set_user(user)

    def set_user(self, user: User) -> None:
        self.user, self.owner = user, f"{self.client.name}={sha256(json.dumps(user).encode()).hexdigest()[:32]}"
        self.client = self.client.for_user(user, self.owner)

    @property
    def started(self) -> bool:
        return self.call is not None and self.call.started

    @property
    def request_id(self) -> str:
        return self.key.request_id if self.key else ""

    @property
    def approver_key(self) -> Path | None:
        """The key file with which the gateway signs this caller's decisions in an MCP client."""
        settings = self.client.settings
        own = settings.users.approver_keys.get(self.user.subject) if self.user else None
        return own or settings.approver_key

    def session(self, name: str) -> str:
        """Return the name under which agents store this caller's session. An unnamed session stays unnamed."""
        if len(self.owner) + len(name) >= LONGEST:
            name = sha256(name.encode()).hexdigest()
        return f"{self.owner}/{name}" if name else ""


class Call[R: Message]:
    """A request to an agent. Use it like an `Answer`. It is sent when its block is entered."""

    def __init__(
        self, answer: Answer[R], drain: Drain | None = None, storage: Sequence[_StorageUse | _TurnUse] = ()
    ) -> None:
        self._answer, self._drain, self._storage = answer, drain, storage
        self.is_abandoned = False
        self.error: AgentBusError | None = None  # Only a repeatable call records its error.
        self._requests: Sequence[Any] = ()
        self._reserved: list[_StorageUse | _TurnUse] = []

    async def __aenter__(self) -> Self:
        try:
            for use in self._storage:
                await use.reserve()
                self._reserved.append(use)
            if self._drain is not None:
                self._drain.check_accepting()
                self._drain.interrupts.add(self._interrupt)
            await self._send()
        except BaseException:
            self._release()
            raise
        return self

    async def _send(self) -> None:
        await self._answer.__aenter__()
        self._requests = AnswerControl(self._answer).requests

    async def __aexit__(self, kind: object = None, error: object = None, *_: object) -> None:
        self.is_abandoned = error is not None and not isinstance(error, AgentBusError)
        self._release()
        await self._answer.__aexit__()

    def __aiter__(self) -> AsyncIterator[R]:
        return self._answer

    @property
    def id(self) -> str:
        return self._answer.id

    @property
    def started(self) -> bool:
        """Whether a handler may have run. The type of an error proves nothing, because a handler can raise any type."""
        return any(not request.not_started for request in self._requests)

    @property
    def turn(self) -> str:
        """The id of the durable turn, once the agent has announced it. An agent may choose another id than `id`."""
        return next((each.turn.id for each in self._responders() if each.turn is not None), "")

    @property
    def detached(self) -> int:
        """The bytes of a durable request that the agent has kept out of the realm's log."""
        return max((each.detached for each in self._responders()), default=0)

    def _responders(self) -> list[Any]:
        return [each for request in self._requests if request.responders for each in request.responders.values()]

    def ending(self, error: AgentBusError | None, text: str = "") -> Ending:
        return Ending(error, self.started, text)

    def _interrupt(self) -> None:
        for request in self._requests:
            request.fail(interrupted(". The durable turn continues" if request.turn_hint() else ""))

    def _release(self) -> None:
        if self._drain is not None:
            self._drain.interrupts.discard(self._interrupt)
        while self._reserved:
            self._reserved.pop().settle(self)


class _RepeatableCall[R: Message](Call[R]):
    """A call whose `answer` has a required id, which proves that the agent will recognize a retry.

    An idempotency key must not cause a refusal. So if the first attempt is refused because of its id, the call is sent
    again as `fallback`, and then may not be repeated. A copy of the agent whose handler is not durable yet refuses an
    id, while a release of the application replaces the copies.
    """

    def __init__(
        self,
        answer: Answer[R],
        fallback: Answer[R],
        key: RequestKey,
        drain: Drain | None,
        storage: Sequence[_StorageUse | _TurnUse],
        *,
        is_durable: bool,
    ) -> None:
        super().__init__(answer, drain, storage)
        self._is_resumable = is_durable
        self._fallback = None if key.is_retry else fallback
        self._key = key

    async def __aenter__(self) -> Self:
        await self._key.set_repeatable(True)
        return await super().__aenter__()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> R:
        try:
            chunk = await anext(self._answer)
        except AgentBusError as error:
            if self._fallback is None or not self._refuses_id(error):
                self.error = error
                raise
        else:
            self._fallback = None
            return chunk
        await self._answer.__aexit__()
        self._is_resumable = False
        await self._key.set_repeatable(False)
        self._answer = self._fallback
        self._fallback = None
        await self._send()
        return await anext(self._answer)

    def ending(self, error: AgentBusError | None, text: str = "") -> Ending:
        return Ending(error, self.started, text, self._is_resumable)

    def _refuses_id(self, error: AgentBusError) -> bool:
        return refuses_id(error) and not self.turn


class _StorageUse:
    """Charges a client for the session that a question may store."""

    def __init__(self, quotas: Quotas, client: Client, agent: str, ask: Ask) -> None:
        self._quotas, self._client = quotas, client
        images = sum(len(each.data) for each in ask.attachments)
        images += sum(len(image.data) for message in ask.history.messages for image in message.images)
        self._use = SessionUse(agent, ask.session, min(ask.ByteSize() - images, LIMIT) + images)

    async def reserve(self) -> None:
        await self._quotas.reserve(self._client, self._use)

    def settle(self, call: Call[Any]) -> None:
        self._quotas.settle(self._client, self._use)


class _TurnUse:
    """Charges a client for the request of a durable turn. The part in the realm's log displaces events there."""

    def __init__(self, quotas: Quotas, client: Client, request: Message) -> None:
        self._quotas, self._client, self._size = quotas, client, request.ByteSize()

    async def reserve(self) -> None:
        await self._quotas.charge(self._client, self._size, LOGGED_S)

    def settle(self, call: Call[Any]) -> None:
        if not call.started:
            self._quotas.add(self._client, -self._size - ENTRY_BYTES, LOGGED_S)
        elif detached := min(call.detached, self._size):
            self._quotas.add(self._client, -detached, LOGGED_S)
            if call.is_abandoned:  # The turn continues, and its request is stored until it ends.
                self._quotas.add(self._client, detached, ONCE_S)


class CallFactory:
    """Prepares calls in a client's name, at the cost of the client's budget.

    Args:
        drain: Ends the calls when the gateway stops.
        quotas: Limits the sessions and durable turns that calls cause.
    """

    def __init__(self, drain: Drain | None = None, quotas: Quotas | None = None) -> None:
        self._drain, self._quotas = drain, quotas

    def call[R: Message](
        self,
        caller: Caller,
        message: Message,
        reply: type[R],
        *,
        to: str,
        behavior: BehaviorDescription | None = None,
        trace: str = "",
        survives_stop: bool = False,
    ) -> Call[R]:
        """Check a message, and return its call. An `Ask` needs its `behavior`.

        Args:
            survives_stop: Whether another gateway process continues the call, so that a stop must not fail it.

        Raises:
            Refused, SchemaMismatch, PayloadTooLarge: The message holds something that a client may not send, or it has
                a history and the agent does not declare `reads_history`.
        """
        client, storage = caller.client, list[_StorageUse | _TurnUse]()
        if message.DESCRIPTOR.full_name == Ask.DESCRIPTOR.full_name:
            assert behavior is not None
            message = ask = _checked_ask(caller, message, to, behavior)
            if self._quotas is not None and ask.session and not ask.history.temporary:
                storage.append(_StorageUse(self._quotas, client, to, ask))
        elif message.DESCRIPTOR.full_name == CallTool.DESCRIPTOR.full_name and not isinstance(message, CallTool):
            message = CallTool.FromString(message.SerializeToString())
        if isinstance(message, Ask | CallTool):
            message.ClearField("user")
            if caller.user is not None:
                message.user.issuer, message.user.subject = caller.user
        if self._quotas is not None and behavior is not None and behavior.durable and client.is_listed:
            storage.append(_TurnUse(self._quotas, client, message))
        ctx = client.ctx.with_trace(trace) if trace else client.ctx
        speaker = UserSpeaker(ctx, caller.user or User()) if client.is_listed else ctx
        key = caller.key
        optional = with_request_id(speaker, key.request_id) if key else speaker
        answer = optional.stream(message, reply, to=to, budget=client.budget)
        if key and (key.is_retry or (behavior is not None and behavior.honors_ids)):
            identified = with_request_id(speaker, key.request_id, required=True)
            required = identified.stream(message, reply, to=to, budget=client.budget)
            is_durable = behavior is not None and behavior.durable
            caller.call = _RepeatableCall(required, answer, key, self._drain, storage, is_durable=is_durable)
        else:
            caller.call = Call(answer, None if survives_stop else self._drain, storage)
        return caller.call


def _checked_ask(caller: Caller, message: Message, agent: str, behavior: BehaviorDescription) -> Ask:
    """Return the question as the agent receives it. `message` may have a class that the agent has described."""
    ask = message if isinstance(message, Ask) else Ask.FromString(message.SerializeToString())
    if any(attachment.cid for attachment in ask.attachments):
        raise Refused("a client of a gateway may not refer to stored content. Send the attachment as data")
    check_history(ask)
    if has_history(ask):
        check_declared(agent, behavior)
    if not ask.session and behavior.history is not False:  # Nobody could continue a session without a name.
        ask.history.temporary = True
    ask.session = caller.session(ask.session)
    return adapted(ask, behavior, caller.request_id)

"""Lets the middleware of a durable method check a caller, before a turn is stored or its reply is read.

The turn may run much later and in another process, so a check cannot wait for it. The check cancels the middleware
where that calls its handler, as parking does. The middleware therefore runs again when the turn starts. That run counts
as a repetition of the check, with the same keys and ids, so that the middleware's messages take effect once.

`follow` reads a journal without the agent. If custom middleware has admitted a turn, the journal's first value holds
the request, and a reader first asks the agent to check the reader with that request.
"""

# pyright: reportPrivateUsage=false
from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from inspect import isawaitable
from typing import Any, NamedTuple

from google.protobuf.message import Message

from .._support._storage_defaults import STORAGE_S
from ..agents._attempts import AutomaticIds
from ..agents._behavior_specs import RpcSpec
from ..agents._handler_context import Context, bus_of, host_of
from ..agents._request_and_gather import Speaker
from ..agents._turn_middleware import MiddlewareCall, TurnMiddleware
from ..declared._sender_conflicts import parser_for
from ..errors import AgentBusError, Refused
from ..messaging._encoding._idempotency import Attempt, WorkOrigin
from ..storage._key_value_bucket import Bucket
from ..storage._store_access import get_confirmed
from ._codec import JoinTurn, TurnAdmission, TurnAsked, TurnJoined
from ._journal_store import JournalStore
from ._journal_writer import key_of
from ._machine import StepId
from ._step_scope import StepScope, current_scope
from ._turn_lookup import FoundTurn

LARGEST_REQUEST = 256 << 10
"""The most bytes of a request, or of a method's own reply, that are kept for other senders."""


class CallerCheckContext(Context):
    """A copy of a request's context, for a call of the middleware outside a run."""

    __slots__ = ("middleware_call",)

    def __init__(self, ctx: Context) -> None:
        super().__init__(ctx._host, ctx._inbound, ctx._index, ctx._attempt)
        self._trace = ctx._trace
        self.middleware_call: MiddlewareCall | None = None


class RequestCheckContext(CallerCheckContext):
    """The context for the check of a request. It has the keys and ids of the turn with the origin `origin`."""

    __slots__ = ("_root", "_step_counts")

    def __init__(self, ctx: Context, origin: WorkOrigin) -> None:
        super().__init__(ctx)
        self._keys = Attempt(origin)
        self._root = StepScope("", "", self._keys, None)
        self._step_counts: Counter[str] = Counter()

    @property
    def idempotency_key(self) -> str:
        return self._keys.key(self._step_path(), "")

    def _key_source(self) -> Attempt:
        return self._keys

    def _durable_attempt(self) -> Attempt:
        return (current_scope() or self._root).current_attempt()

    def _automatic_ids(self) -> AutomaticIds:
        return AutomaticIds(self._durable_attempt(), self._step_path(), shares_keys=True)

    def _step_path(self) -> str:
        return (current_scope() or self._root).key_path

    def _shares_keys(self) -> bool:
        return False

    async def step(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, name: str, function: Callable[..., Any], *args: Any, patience_s: float | None = None, limit: object = None
    ) -> Any:
        """Call the function once, with the key that the step has in the turn. Nothing is stored."""
        del patience_s
        if limit is not None:
            function = partial(self._host.open_limits().permit(self, limit).run, function)
        outer = current_scope() or self._root
        name = outer.path + name
        step = StepId(name, self._step_counts[name])
        self._step_counts[name] += 1
        with outer.inner(step.path).entered():
            result = function(*args)
            return await result if isawaitable(result) else result


class Verdict(NamedTuple):
    """The outcome of a check that has raised no error.

    Attributes:
        admitted: The message that the middleware has passed to its handler, or None if it has replied by itself.
        reply: That reply.
    """

    admitted: Any
    reply: object


async def _check(middleware: TurnMiddleware, request: Message, ctx: CallerCheckContext, *, is_request: bool) -> Verdict:
    admitted: list[Message] = []

    async def admit(message: Message, _ctx: Context) -> None:
        admitted.append(message)
        raise asyncio.CancelledError

    ctx.middleware_call = MiddlewareCall(admit, is_request=is_request)
    task = asyncio.current_task()
    assert task is not None
    cancellations = task.cancelling()
    reply = None
    try:
        reply = await middleware.handler(deepcopy(request), ctx)  # The turn stores the original request.
    except Exception, asyncio.CancelledError:
        if not admitted:
            raise
    if task.cancelling() > cancellations:  # The request itself was cancelled meanwhile.
        raise asyncio.CancelledError
    return Verdict(admitted[0] if admitted else None, reply)


async def check_request(middleware: TurnMiddleware, request: Message, ctx: Context, origin: WorkOrigin) -> Verdict:
    """Check a request that would start or join the turn with this origin. Raises the middleware's refusal."""
    return await _check(middleware, request, RequestCheckContext(ctx, origin), is_request=True)


def checked_reply(spec: RpcSpec, reply: object) -> Message:
    """Raise `TypeError` unless a middleware has returned a reply."""
    if not isinstance(reply, spec.reply):
        what = "nothing" if reply is None else f"a {type(reply).__name__}"
        raise TypeError(
            f"the middleware of {spec.name} returned {what}. Write `return await handler(message, ctx)`, or return a "
            f"{spec.reply.__name__}."
        )
    return reply


# -- readers -----------------------------------------------------------------------------------------------------------


def encode_admission(ctx: Context, behavior: str, sender: str, request: bytes, declaration: bytes) -> bytes:
    """Return the bytes that a new journal appends to its first value. Without custom middleware, there are none."""
    middleware = host_of(ctx).turn_middleware.get(behavior)
    if middleware is None or not middleware.is_custom:
        return b""
    kept = request if len(request) <= LARGEST_REQUEST else None
    return TurnAdmission(behavior=behavior, sender=sender, request=kept, declaration=declaration).SerializeToString()


def admission_of(ctx: Context, behavior: str, asked: TurnAsked) -> bytes:
    """Like `encode_admission`, for a stored request. Up to version 0.5.0, that was not the caller's original."""
    if not asked.receipt.began_in_format_8:
        return b""
    return encode_admission(ctx, behavior, asked.sender, asked.request, asked.declaration)


async def read_admission(bucket: Bucket, agent: str, turn: str) -> TurnAdmission | None:
    """Return None unless custom middleware has admitted a turn."""
    key = f"{key_of(agent, turn)}.0"
    first = await bucket.get(key) or await get_confirmed(bucket, key)
    admission = TurnAdmission.FromString(first.value if first is not None else b"")
    return admission if admission.behavior else None


def admitted_request(spec: RpcSpec, admission: TurnAdmission) -> Message:
    """Parse the request of an admission. Raises `SchemaMismatch` if this release would misread it."""
    return parser_for(spec.type, admission.declaration)(admission.request)


async def name_requester(bucket: Bucket, agent: str, turn: str, sender: str) -> None:
    """Replace the sender in the admission of a new journal. Protobuf reads the last value of a field."""
    key = f"{key_of(agent, turn)}.0"
    if (first := await get_confirmed(bucket, key)) is not None:
        await bucket.put(key, first.value + TurnAdmission(sender=sender).SerializeToString())


async def ask_to_read(speaker: Speaker, bucket: Bucket, turn: FoundTurn) -> TurnJoined | None:
    """Raise the refusal of a turn's middleware, before the program of `speaker` gets anything from the journal.

    Return the agent's verdict if `speaker` is not the requester, whose reply may differ.
    """
    if (admission := await read_admission(bucket, turn.agent, turn.id)) is None:
        return None
    is_requester = admission.sender == speaker._port().source
    if is_requester and turn.owner and not speaker._caller_scope().owner:
        return None  # A gateway continues to read for its user, whom the middleware has checked.
    try:
        verdict = await speaker.request(JoinTurn(id=turn.id), TurnJoined, to=turn.agent, timeout_s=STORAGE_S)
    except AgentBusError as error:
        if not (is_requester and error.retryable):  # The requester can read its reply while the agent is down.
            raise
        return None
    return None if is_requester else verdict


async def check_reader(ctx: Context, turn: str, *, trusts_requester: bool) -> None:
    """Raise an error unless the middleware admits the sender of `ctx` to an existing turn."""
    admission = await read_admission(await bus_of(ctx).shared(JournalStore).bucket(), ctx.me, turn)
    if admission is None:
        return
    host, is_requester = host_of(ctx), admission.sender == ctx.sender
    spec = next((each for each in host.behaviors.rpc if each.name == admission.behavior), None)
    if spec is None or not admission.HasField("request"):
        if not is_requester:
            reason = "its method was removed" if spec is None else f"its request is over {LARGEST_REQUEST >> 10} KiB"
            raise Refused(
                f"the middleware cannot check {ctx.sender!r} for the turn {turn!r}, because {reason}. Make this call "
                f"as {admission.sender!r}, which has requested the turn."
            )
        return
    middleware = host.turn_middleware.get(spec.name)
    if middleware is None or (is_requester and trusts_requester):
        return
    request = admitted_request(spec, admission)
    verdict = await _check(middleware, request, CallerCheckContext(ctx), is_request=False)
    if verdict.admitted is None and not is_requester:
        raise Refused(
            f"the middleware of {ctx.me}.{spec.name} does not admit {ctx.sender!r} to the turn {turn!r}. Send the "
            "request instead, to get the middleware's reply."
        )

"""`request` and `gather`, and `Speaker`, which combines all the sending methods of `Context` and `Node`.

The other methods are in `_publishing`, `_streaming_requests` and `_delegation`. Their common base is in
`_send_methods_base`.
"""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from functools import partial
from threading import get_ident
from typing import Any, TypeVar, overload

from google.protobuf.message import Message

from .. import _upward as upward
from .._support._subjects import check_subject
from ..declared._type_description_replies import DescribeTypes, TypeDescriptions
from ..errors import ConfigurationError
from ..messaging._encoding._serialization import Cause, full_name
from ..messaging._ports._port_requests import PATIENT, QUEUE_S, TIMED
from ..messaging._ports._sending_port import Port
from ..messaging._requests._pending_calls import Replies
from ..peers import PeerView
from ._agent_description import AgentDescription, read_description
from ._behavior_specs import Endpoint
from ._cross_thread_calls import in_loop, is_elsewhere
from ._publishing import PublishMixin
from ._send_argument_validation import is_number, names_of, names_stream, pair_of, route_to
from ._send_methods_base import TIMEOUT_S, Sender, check_time_left, explain_deadline
from ._streamed_replies import Answer
from ._streaming_requests import StreamMixin

Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)


class RequestMixin(Sender):
    """The methods of `Context` and `Node` that send requests whose reply is a single message."""

    __slots__ = ()

    @overload
    async def request(
        self,
        what: Message,
        reply: type[R],
        *,
        to: str | None = None,
        timeout_s: float | None = None,
        plain: bool = False,
        subject: str = "",
        budget: str = "",
    ) -> R: ...
    @overload
    async def request(
        self,
        what: Endpoint[Q, R],
        reply: Q,
        *,
        to: str | None = None,
        timeout_s: float | None = None,
        budget: str = "",
    ) -> R: ...
    def request(
        self,
        what: Any,
        reply: Any = None,
        *,
        to: str | None = None,
        timeout_s: float | None = None,
        plain: bool = False,
        subject: str = "",
        budget: str = "",
    ) -> Coroutine[Any, Any, Any]:
        """Sends a request to one agent and returns its reply.

        Call it as ``request(message, ReplyType)`` or ``request(Agent.method, message)``. If the caller is cancelled,
        the agent's handler is cancelled too.

        Deadlines are rounded up to a multiple of 1/256 s, so they can expire about 4 ms late. The receiving node counts
        the time limit from the request's arrival, so network latency extends the handler's deadline.

        A cancelled request that is still in a mailbox is not started. If the caller's process is killed, the handler is
        cancelled after about three seconds. If membership reports that the agent has failed, the request fails without
        waiting for missing heartbeats.

        Without `to`, or if several processes host the agent, only the first heartbeat shows which process received the
        request. That heartbeat is sent within 50 ms. If the process dies before then, the request may fail only at its
        deadline. If the call is cancelled before then, the handler may still start.

        If `to` is misspelt and the node knows a similar name, the `NoResponders` error suggests that name. Type
        checkers infer the type of the reply.

        If the handler raises one of these errors, the caller gets an error of the same type: `AllFailed`,
        `BudgetExceeded`, `Busy`, `Conflict`, `DeadlineExceeded`, `HandlerFailed`, `HopLimitExceeded`, `InvalidBid`,
        `NoBids`, `NoResponders`, `NotConnected`, `NotYetTrusted`, `PayloadTooLarge`, `Refused`, `SchemaMismatch`,
        `StorageFailed`, `StorageFull` and `Unauthorized`. Other exceptions arrive as `HandlerFailed`. All errors keep
        their `retryable` value, which your own error classes can set as a class attribute.

        Args:
            what: the request message, or an `@rpc` method of the agent's class.
            reply: the type of the reply. If `what` is a method, pass the request message here instead.
            to: the agent's name, or None for any agent that handles this type of request.
            timeout_s: the longest wait. By default, a request may wait in the agent's queue for 5 minutes, and the
                handler then has 5 s. If the caller is itself handling a request, the wait never exceeds that request's
                deadline.
            plain: send only the protobuf bytes, for services that do not use agentbus. Requires `to` or `subject`.
            subject: the NATS subject to send the request to, which can be any subject. Requires `plain`.
            budget: as for `publish`.

        Raises:
            NoResponders: no agent has that name, or no agent handles this type of request.
            DeadlineExceeded: no reply arrived in time. The work may have been done.
            Busy, Refused, HandlerFailed, SchemaMismatch: the agent replied with this error.
            NotConnected, PayloadTooLarge, HopLimitExceeded, Closed: nothing was sent.
        """
        port = self._port()
        bus = port.bus
        if get_ident() != bus.thread or not bus.loop.is_running():  # as in `publish`
            words: dict[str, Any] = {"to": to, "timeout_s": timeout_s, "plain": plain, "subject": subject}
            return in_loop(port, partial(self.request, what, reply, **words, budget=budget))
        hops, cause = self._paid(budget) if budget else self._cause()
        if plain or subject:
            if not plain or bool(subject) == (to is not None):
                raise ConfigurationError("request: plain=True and subject= go together, or plain=True and to=")
            message, kind = pair_of(what, reply)
            where = check_subject(subject) if to is None else port.bus.subjects.agent(to, full_name(message))
            ask = partial(port.request_plain, where, message, kind, self._timeout_s(timeout_s))
            return self._in_own_time(full_name(message), ask)
        remaining_s = self._remaining_s()
        if timeout_s is None and remaining_s is None:  # inlines the common case of `_patience`
            timeout, queue_s, asking = TIMEOUT_S, QUEUE_S, PATIENT
        else:
            timeout, queue_s = self._patience(timeout_s)
            asking = PATIENT if queue_s else TIMED
        try:
            message, route = what, port.routes[what.__class__, reply, to, hops, asking]
        except (KeyError, TypeError):  # the pair of an endpoint and a message is not hashable
            message, kind = pair_of(what, reply)
            route = route_to(port, message, kind, to, hops, asking)
        if remaining_s is None:
            return port.request(route, message, timeout, cause, queue_s=queue_s)
        return self._in_own_time(route.what, partial(port.request, route, message, timeout, cause, queue_s=queue_s))

    @overload
    async def gather(
        self,
        what: Message,
        reply: type[R],
        *,
        to: str | Sequence[str] | None = None,
        timeout_s: float | None = None,
        at_least: int = 0,
        at_most: int | None = None,
        budget: str = "",
    ) -> Replies[R]: ...
    @overload
    async def gather(
        self,
        what: Endpoint[Q, R],
        reply: Q,
        *,
        to: str | Sequence[str] | None = None,
        timeout_s: float | None = None,
        at_least: int = 0,
        at_most: int | None = None,
        budget: str = "",
    ) -> Replies[R]: ...
    async def gather(
        self,
        what: Any,
        reply: Any = None,
        *,
        to: str | Sequence[str] | None = None,
        timeout_s: float | None = None,
        at_least: int = 0,
        at_most: int | None = None,
        budget: str = "",
    ) -> Replies[Any]:
        """Sends a request to the named agents, or to all agents that handle its type, and collects the replies.

        The call ends as soon as `at_most` agents have replied, every agent in `to` has replied or failed, or
        `timeout_s` has passed. If replies and errors together reach `at_most`, the call waits up to half a second for
        more replies, and then ends. If the caller is cancelled, the agents' handlers are cancelled too.

        Without `timeout_s`, time in an agent's queue extends the wait. After 3 s in the queue, for example, the call
        waits for up to 8 s in total.

        Args:
            what: as for `request`.
            reply: as for `request`.
            to: the names of the agents, or None for all agents that handle this type of request.
            timeout_s: how long replies are collected. By default, the call waits 5 s. If an agent's handler has started
                by then, the call waits up to 5 s longer for that agent.
            at_least: the minimum number of replies. With fewer replies, the call raises `TooFewReplies`.
            at_most: the number of replies after which the call returns. The agents that have not replied yet are not
                cancelled, and finish their work.
            budget: as for `publish`.

        Returns:
            The replies in the order of their arrival. Agents that answered with an error are listed in the `failures`
            attribute of the result.

        Raises:
            TooFewReplies: fewer than `at_least` agents replied. The error contains the replies that arrived.
            SchemaMismatch: all agents stream their replies. Use `stream_all`.
            DeadlineExceeded: the caller is itself handling a request, and that request's deadline has passed.
            NotConnected, PayloadTooLarge, HopLimitExceeded, Closed: nothing was sent.
        """
        message, kind = pair_of(what, reply, "gather")
        for name, count in (("at_least", at_least), ("at_most", at_most)):
            if count is not None and not is_number(count):
                raise ConfigurationError(f"{name}={count!r}: use a number of answers")
        names = names_of(to)
        port = self._port()
        if is_elsewhere(port):
            words: dict[str, Any] = {"timeout_s": timeout_s, "at_least": at_least, "at_most": at_most, "budget": budget}
            return await in_loop(port, partial(self.gather, message, kind, to=names, **words))
        hops, cause = self._paid(budget)
        check_time_left(full_name(message), self._remaining_s())
        timeout, queue_s = self._patience(timeout_s)
        asking = PATIENT if queue_s else TIMED
        if names is not None:
            routes = [route_to(port, message, kind, name, hops, asking) for name in names]
        else:
            subject = port.bus.subjects.all(full_name(message))
            routes = port.route(subject, message, kind, hops, alone=True, asking=asking)
        found = await port.gather(routes, message, timeout, cause, at_least=at_least, at_most=at_most, queue_s=queue_s)
        for error in found.failures.values():
            explain_deadline(error, self._remaining_s())
        if not found and found.failures and all(map(names_stream, found.failures.values())):
            raise next(iter(found.failures.values()))
        return found


class Speaker(PublishMixin, RequestMixin, StreamMixin):
    """The sending methods that `Context` and `Node` share. They may also be called from other threads and event
    loops.
    """

    __slots__ = ()

    async def describe(self, name: str, *, timeout_s: float | None = None) -> AgentDescription:
        """Asks a running agent for its behaviors, with their docstrings and message types.

        Args:
            name: the agent's name.
            timeout_s: as for `request`.

        Raises:
            NoResponders: no agent has that name.
            SchemaMismatch: the agent runs an older release of agentbus.
            AgentBusError: the other errors of `request`.
        """
        reply = await self.request(DescribeTypes(agent=True), TypeDescriptions, to=name, timeout_s=timeout_s)
        return read_description(name, reply)

    def follow(self, turn: str, reply: type[R], *, after: int = 0) -> Answer[R]:
        """Reads the reply of a durable turn, starting at any chunk.

        A durable turn is one run of an ``@rpc(..., durable=True)`` method. Read its reply with
        ``async with node.follow(turn, Part) as answer: async for part in answer: ...``. Leaving the block does not end
        the turn.

        Args:
            turn: the id of the turn, which is the `id` of the `Answer` that `stream` returned.
            reply: the type of the chunks.
            after: the number of chunks to skip.

        Raises:
            TurnNotFound: the turn has not started, or ended more than an hour ago. This error is raised when you read
                the reply, not when you call `follow`.
        """
        return upward.follow(self._port(), turn, reply, after)

    async def cancel(self, turn: str) -> None:
        """Cancels a durable turn permanently. Its handler is cancelled within two seconds, on whichever node it runs.

        Args:
            turn: the id of the turn, which is the `id` of the `Answer` that `stream` returned.

        Raises:
            TurnNotFound: the turn has not started, or ended more than an hour ago.
            NoResponders: no node currently hosts the agent that runs the turn.
        """
        await upward.cancel(self, self._port(), turn)

    async def turn_state(self, turn: str, reply: type[R]) -> upward.TurnState[R]:
        """Returns the status of a durable turn and its chunks so far, without waiting for the turn.

        Args:
            turn: the id of the turn, which is the `id` of the `Answer` that `stream` returned.
            reply: the type of the chunks.

        Raises:
            TurnNotFound: no request was made for this turn, or the turn ended more than an hour ago.
        """
        return await upward.turn_state(self._port(), turn, reply)


class TracedSender(Speaker):
    """Sends the messages of a node with a traceparent. See `Node.with_trace`."""

    __slots__ = ("_node", "_trace")

    def __init__(self, node: Speaker, traceparent: str) -> None:
        self._node = node
        self._trace = traceparent

    def _port(self) -> Port:
        return self._node._port()

    def _peers(self) -> PeerView:
        return self._node._peers()

    def _logger(self) -> upward.FilteringBoundLogger:
        return self._node._logger()

    def _cause(self) -> tuple[int, Cause | str]:
        return 0, self._trace

"""The part of a port that sends one request to several agents, and collects their replies."""

from __future__ import annotations

from collections.abc import Sequence

from google.protobuf.message import Message

from ...errors import (
    TooFewReplies,
)
from .._encoding._serialization import (
    Cause,
)
from .._requests._gather_call import GatherProgress, NamedCall
from .._requests._pending_calls import GatherCall, Replies, parse_reply
from ._port_requests import RequestPort
from ._request_route import RequestRoute


class GatherPort(RequestPort):
    """Adds `gather` to the requests of a port."""

    __slots__ = ()

    async def gather[R: Message](
        self,
        routes: Sequence[RequestRoute[R]] | RequestRoute[R],
        message: Message,
        timeout_s: float,
        cause: Cause | str,
        *,
        at_least: int,
        at_most: int | None,
        queue_s: float = 0.0,
        progress: GatherProgress[R] | None = None,
    ) -> Replies[R]:
        """Send a request to several agents, and return the replies in order of arrival.

        Cancelling the caller also cancels the handlers.

        Args:
            routes: One route to all agents, or one for each named agent.
            queue_s: See `request`.
            progress: Receives the answers. A named agent is not asked if its answer is already there.

        Raises:
            TooFewReplies: Fewer than `at_least` agents replied. The error holds the replies that arrived.
            NotConnected, PayloadTooLarge, HopLimitExceeded, Closed.
        """
        bus = self.bus
        named: Sequence[RequestRoute[R]] = () if isinstance(routes, RequestRoute) else routes
        route = routes if isinstance(routes, RequestRoute) else routes[0]
        call = GatherCall(
            bus.loop.create_future(),
            route.what,
            timeout_s,
            lambda kind, body: parse_reply(route.reply, route.reply_name, kind, body),
            at_most,
            [each.to for each in named],
        )
        until_s = bus.loop.time() + timeout_s
        call.begin(bus.deadlines, until_s)
        calls = [NamedCall(call, each.what, each.to) for each in named] or [call]
        call.calls = calls
        for each in (call, *calls):
            each.port = self
            each.ends_s = until_s + queue_s if queue_s else 0.0
        if progress is not None:
            call.resume(progress)
        asked = [(each, way) for each, way in zip(calls, named or (route,), strict=True) if call.waits_for(way.to)]
        try:
            if at_most != 0 and timeout_s > 0:
                for each, way in asked:
                    self.ask(way, message, each, timeout_s, cause)
                await call.future
            if call.gave_up:  # otherwise the remaining handlers may finish
                for each, _ in asked:
                    bus.heartbeats.leave(each)
        except BaseException:
            for each, _ in asked:
                bus.heartbeats.leave(each)
            raise
        finally:
            call.end()
            for each in calls:
                bus.calls.remove(each)
        if asked:
            self._count_gathered([way for _, way in asked], call.replies, at_least)
        call.restore_order()
        if len(call.replies) < at_least:
            failed = f"; {len(call.replies.failures)} failed" if call.replies.failures else ""
            error = TooFewReplies(
                f"{route.what}: {len(call.replies)} of at least {at_least} answered within {timeout_s:g} s{failed}",
                replies=call.replies,
                failures=call.replies.failures,
            )
            error.retryable = not call.failed_only_through_bugs(at_least)
            raise error
        return call.replies

    def _count_gathered[R: Message](
        self, routes: Sequence[RequestRoute[R]], replies: Replies[R], at_least: int
    ) -> None:
        """Count one outcome for each named agent, or one for a request to all agents."""
        if not routes[0].to:
            error = next(iter(replies.failures.values()), TooFewReplies("too few agents replied") if at_least else None)
            routes[0].outcomes.count(error if len(replies) < max(1, at_least) else None, self.source)
            return
        replied = {reply.sender for reply in replies}
        for route in routes:
            if route.to in replied or route.to in replies.failures:
                route.outcomes.count(replies.failures.get(route.to), self.source)

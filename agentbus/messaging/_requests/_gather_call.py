"""The call of a `gather`, which collects the replies of several agents to one request.

The call ends when `at_most` replies have arrived, or when every named agent has replied or failed. Errors count too,
but a good reply may arrive just after a quick error. So the call waits for another `GRACE_S` when replies and errors
together reach `at_most`.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field

from google.protobuf.message import Message

from ..._support._failure_classification import FailureKind, classify
from ...errors import AgentBusError, DeadlineExceeded, SchemaMismatch
from .._encoding._serialization import FAILURE_TYPE, as_error
from ._request_call import RequestCall, Responder
from ._sent_call import ReplyEffect

GRACE_S = 0.5
"""Seconds to wait for further replies after replies and errors together have reached `at_most`."""


@dataclass(frozen=True, slots=True)
class Reply[R: Message]:
    """One agent's reply to a `gather`.

    Attributes:
        sender: The name of the agent that replied.
        key: The 32-byte public key that signed the reply; empty in a realm without identities.
    """

    sender: str
    message: R
    key: bytes = b""


class Replies[R: Message](list[Reply[R]]):
    """The result of a `gather`: a list of `Reply` in order of arrival.

    Attributes:
        failures: The error of each agent that failed, by the agent's name.
    """

    def __init__(self) -> None:
        super().__init__()
        self.failures: dict[str, AgentBusError] = {}


@dataclass(slots=True)
class GatherProgress[R: Message]:
    """The answers that a `gather` has so far. A retry starts with the answers that an earlier attempt has recorded.

    Attributes:
        effects: The reports of the named agents whose handlers have had no effect.
        order: The agents that have replied to an earlier attempt, in the order of arrival. Their replies come first.
    """

    replies: Replies[R] = field(default_factory=Replies[R])
    effects: dict[str, ReplyEffect] = field(default_factory=dict[str, ReplyEffect])
    order: Sequence[str] = ()


class GatherCall[R: Message](RequestCall):
    """A request that collects replies until its deadline, or until it has `at_most` of them.

    Args:
        parse: Parses a reply, given its type name and its bytes.
        at_most: The number of replies that is enough; None for no limit.
        named: The agents that are addressed by name; empty for all agents that handle the type.

    Attributes:
        replies, effects: See `GatherProgress`.
        calls: The calls that receive the replies: this call, or one for each named agent.
        gave_up: Whether the deadline passed before there were enough replies.
    """

    __slots__ = (
        "_closing",
        "_discarded",
        "_errors",
        "_order",
        "_waiting",
        "at_most",
        "calls",
        "effects",
        "gave_up",
        "parse",
        "replies",
    )

    def __init__(
        self,
        future: asyncio.Future[tuple[str, bytes]],
        what: str,
        timeout_s: float,
        parse: Callable[[str, bytes], R],
        at_most: int | None,
        named: Collection[str] = (),
    ) -> None:
        super().__init__(future, what, timeout_s)
        self.parse = parse
        self.at_most = at_most
        self.replies: Replies[R] = Replies()
        self.effects: dict[str, ReplyEffect] = {}
        self._waiting = set(named) if named else None
        self._order: Sequence[str] = ()
        self._closing = self.gave_up = False
        self._discarded: set[str] = set()
        self._errors: list[AgentBusError] = []  # `replies.failures` holds only one error for the copies of an agent.
        self.calls: Sequence[RequestCall] = (self,)

    def resume(self, progress: GatherProgress[R]) -> None:
        """Count the answers in `progress`, and add later answers to it."""
        self.replies = progress.replies
        self.effects = progress.effects
        self._order = progress.order
        self._errors += self.replies.failures.values()
        for name in [*self.replies.failures, *(reply.sender for reply in self.replies)]:
            self._mark_answered(name)

    def restore_order(self) -> None:
        """Sort the replies as in the earlier attempt, and drop those that have arrived beyond `at_most`."""
        if self._order:
            positions = {name: position for position, name in enumerate(self._order)}
            self.replies.sort(key=lambda reply: positions.get(reply.sender, len(positions)))
            self.replies[:] = self.replies[: self.at_most]

    def waits_for(self, name: str) -> bool:
        """Return whether the call still needs the answer of this agent."""
        return not self.future.done() and (self._waiting is None or name in self._waiting)

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        if self.future.done():
            return
        if kind == FAILURE_TYPE:
            self.missed(source, as_error(payload))
            return
        try:
            self.replies.append(Reply(source, self.parse(kind, payload), self.signer))
        except SchemaMismatch as error:
            self.missed(source, error)
        else:
            self._mark_answered(source)

    def missed(self, source: str, error: AgentBusError) -> None:
        """Record that an agent has failed."""
        if not self.future.done():
            self.replies.failures[source] = error
            self._errors.append(error)
            self._discarded.discard(source)
            self._mark_answered(source)

    def discard(self, source: str, epoch: int, error: AgentBusError) -> None:
        """List an agent among the failures, but do not count it towards `at_most`."""
        if (responder := (self.responders or {}).get((source, epoch))) is not None:
            responder.over = True
        if not self.future.done() and source not in self.replies.failures:
            self.replies.failures[source] = error
            self._discarded.add(source)

    def _mark_answered(self, source: str) -> None:
        answered = next((each for each in self._responders() if each.source == source and not each.over), None)
        if answered is not None:
            answered.over = True
        replies, enough = self.replies, self.at_most
        if self._waiting is not None:
            self._waiting.discard(source)
            if not self._waiting:
                self._end()
                return
            if enough is not None and not self._waiting.isdisjoint(self._order[:enough]):
                return  # A faster agent must not replace an agent on whose reply the earlier attempt has acted.
        if enough is None:
            return
        if len(replies) >= enough:
            self._end()
        elif len(replies) + len(replies.failures) - len(self._discarded) >= enough and not self._closing:
            self._closing = True
            self.wait_until(self.future.get_loop().time() + GRACE_S)

    def allow(self, seconds: float) -> None:
        if self.ends_s and not self._closing and not self.future.done():
            self.wait_until(min(self.ends_s, self.future.get_loop().time() + self.timeout_s + seconds))

    def lost(self, responder: Responder, why: str) -> None:
        responder.over = True
        self.missed(responder.source, DeadlineExceeded(why))

    def refused(self, error: AgentBusError) -> None:
        self.missed("", error)

    def nobody(self, note: str = "") -> None:
        self._end()

    def expire(self) -> None:
        begun = [each.begun_s for each in self._responders() if each.begun_s is not None and not each.over]
        if self.ends_s and begun and not self._closing:
            until_s = min(max(begun) + self.timeout_s, self.ends_s)
            if until_s > self.future.get_loop().time():
                self.wait_until(until_s)
                return
        if not self._closing:
            for name in sorted(self._waiting or ()):
                self.replies.failures.setdefault(name, DeadlineExceeded(f"no answer within {self.timeout_s:g} s"))
            self.gave_up = True
        self._end()

    def failed_only_through_bugs(self, at_least: int) -> bool:
        """Return whether bugs explain why there are fewer than `at_least` replies, so that a retry cannot help."""
        if self._waiting is None:  # Without names, an agent that is absent or slow is not among the failures.
            is_slow = any(not each.over for each in self._responders())
            incomplete = is_slow or len(self.replies) + len(self._errors) < at_least
        else:
            incomplete = bool(self._waiting)
        kinds = {classify(error).kind for error in self._errors}
        return not incomplete and not self._discarded and kinds == {FailureKind.BUG}

    def _responders(self) -> Iterator[Responder]:
        for call in self.calls:
            yield from (call.responders or {}).values()

    def _end(self) -> None:
        if not self.future.done():
            self.future.set_result(("", b""))


class NamedCall(RequestCall):
    """The request to one agent of a `gather` that names its agents."""

    __slots__ = ("_all",)

    def __init__[R: Message](self, gathering: GatherCall[R], what: str, name: str) -> None:
        super().__init__(gathering.future, what, gathering.timeout_s)
        self._all: GatherCall[Message] = gathering  # pyright: ignore[reportAttributeAccessIssue]
        self.of = name

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        self._all.answer(kind, source, payload)

    def effect_reported(self, effect: ReplyEffect) -> None:
        self._all.effects[self.of] = effect

    def fail(self, error: AgentBusError) -> None:
        self._all.missed(self.of, error)

    def allow(self, seconds: float) -> None:
        self._all.allow(seconds)

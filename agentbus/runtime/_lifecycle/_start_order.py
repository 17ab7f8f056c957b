"""Warns when a message misses an agent because that agent comes later in ``agents=``.

Agents start one after another, and subscribe only after their `@on_start`. While a node starts, the subject of each
frame that it sends is compared with the future subscriptions of its remaining agents. Afterwards, nothing is checked.
Durable events wait in their stream, so they miss nobody.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple

from ..._support._subjects import ALL, expand_topic, matches
from ...agents._agent import Agent
from ...agents._behavior_specs import PolicySpec
from ...agents._instance_behaviors import definition_of
from ...errors import AgentBusError
from ...messaging._bus import Bus
from ...messaging._encoding._frames import Frame
from ...messaging._encoding._serialization import full_name

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

MAX_NAMES = 20
"""The most agents that one warning names."""


class _Interest(NamedTuple):
    """A subscription. Only one agent of a `group` receives each message."""

    pattern: str
    type_name: str
    group: str | None = None
    is_request: bool = True


_Index = dict[tuple[str, ...], dict[_Interest, list[str]]]
"""The agents of each subscription, by the tokens before the pattern's first wildcard."""


class StartOrder:
    """Tracks the agents of a starting node that have not subscribed yet: ``bus.shared(StartOrder)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._agents: Mapping[str, Agent] = {}
        self._waiting: set[str] = set()
        self._index: _Index | None = None  # built for the first frame, because most starts send none
        self._reported: set[_Interest] = set()
        self._asked_early = ""  # the agent that has missed a request during the current agent's start

    @contextmanager
    def watch(self, agents: Mapping[str, Agent], log: FilteringBoundLogger) -> Generator[None]:
        """Checks the node's messages during the block, which starts these agents."""
        self._agents = {name: agent for name, agent in agents.items() if not agent.__agentbus_service__}
        self._waiting = set(self._agents)
        stop_watching = self._bus.hand_sealed_to(partial(self._check, log))
        try:
            yield
        finally:
            stop_watching()
            self._agents = {}
            self._index = None
            self._asked_early = ""

    def subscribed(self, agent: str) -> None:
        """Records that the order no longer keeps messages from an agent."""
        self._waiting.discard(agent)
        self._asked_early = ""

    def explain(self, agent: str, error: Exception, text: str) -> str:
        """Adds the order to the `text` of an agent's failed start, if a missed request may have caused the error."""
        later = self._asked_early
        if later in ("", agent) or agent not in self._waiting or not _may_be_failed_call(error):
            return text
        # The general remedy for a missing agent would mislead.
        text = text.replace(self._bus.calls.missing_agent_hint(), "")
        return (
            f"{text}{'' if text.endswith(('.', '?')) else '.'} The agent {later!r} has missed a request, because it "
            f"has not started yet. Agents start in the order of agents=, so list {later!r} before {agent!r}."
        )

    def is_starting(self, agent: str) -> bool:
        """Returns whether an agent has not subscribed yet, so that only its start hooks can send messages."""
        return agent in self._waiting

    def _check(self, log: FilteringBoundLogger, subject: str, frame: Frame) -> None:
        if not self._waiting or frame.source not in self._agents:
            return
        for interest, names in self._matching(subject):
            missed = [name for name in names if name in self._waiting and name != frame.source]
            served = interest.group is not None and not self._waiting.issuperset(names)
            if not missed or served:
                continue
            if interest.is_request:
                self._asked_early = missed[0]
            if interest not in self._reported:
                self._reported.add(interest)
                log.warning(
                    "some agents of this node missed a message, because they have not started yet",
                    agents=missed[:MAX_NAMES],
                    sender=frame.source,
                    type=interest.type_name,
                    remedy=f"agents start in the order of agents=, so list {missed[0]!r} before {frame.source!r}",
                )

    def _matching(self, subject: str) -> Iterator[tuple[_Interest, list[str]]]:
        if self._index is None:
            self._index = self._build_index()
        tokens = tuple(subject.split("."))
        for length in range(1, len(tokens) + 1):
            for interest, names in self._index.get(tokens[:length], {}).items():
                if matches(interest.pattern, subject):
                    yield interest, names

    def _build_index(self) -> _Index:
        index: _Index = {}
        for name, agent in self._agents.items():
            with suppress(AgentBusError):  # The agent's own start reports an invalid name or topic.
                for interest in dict.fromkeys(self._interests(name, agent)):
                    prefix = tuple(takewhile(lambda token: token not in ("*", ALL), interest.pattern.split(".")))
                    index.setdefault(prefix, {}).setdefault(interest, []).append(name)
        return index

    def _interests(self, name: str, agent: Agent) -> Iterator[_Interest]:
        subjects, behaviors = self._bus.subjects, definition_of(agent).behaviors
        for rpc in behaviors.rpc:
            kind = full_name(rpc.type)
            yield _Interest(subjects.agent(name, kind), kind)
            yield _Interest(subjects.any(kind), kind, "any")
            yield _Interest(subjects.all(kind), kind)
            if isinstance(rpc, PolicySpec):
                yield _Interest(subjects.call(kind), kind)
        for on in behaviors.on:
            kind = full_name(on.type)
            # The protocols of agentbus expect members that join late.
            if not on.durable and not kind.startswith("agentbus."):
                yield _Interest(subjects.agent(name, kind), kind, is_request=False)
                for pattern in subjects.events(kind, expand_topic(on.topic, node=self._bus.name, agent=name)):
                    yield _Interest(pattern, kind, on.queue, is_request=False)


def _may_be_failed_call(error: Exception) -> bool:
    """A hook may wrap a call's error, get it from a task group, or repeat the call until its time is over."""
    return any(isinstance(each, AgentBusError | TimeoutError | ExceptionGroup) for each in (error, error.__context__))

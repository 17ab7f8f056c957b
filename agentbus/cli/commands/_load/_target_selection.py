"""Choose the target of a load test.

Without ``--jobs``, the test sends requests if the agent replies to the type, and events if it subscribes to the type.
"""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from google.protobuf.message import Message

from agentbus._inspection._discovery import Census, Service, read_services
from agentbus.agents._send_argument_validation import names_stream
from agentbus.errors import (
    AgentBusError,
    AgentNotFound,
    DeadlineExceeded,
    NoResponders,
    NotConnected,
    SchemaMismatch,
    Unauthorized,
)
from agentbus.load._event_outcomes import SubscriberCounts
from agentbus.load._event_targets import DurableEvents, LiveEvents, ReceiveCounts, StatisticsPoller
from agentbus.load._generator import ScheduledMessage
from agentbus.load._job_targets import JobOffer, Jobs, StreamingJobs
from agentbus.load._request_targets import JsonRequests, Requests, StreamingRequests, Target
from agentbus.messaging._encoding._serialization import full_name as name_of
from agentbus.runtime._node import Node

from ..._common_options import read_json
from ..._error_output import UsageError
from ..._types._endpoint_lookup import DISCOVERY_S, endpoint_of, link_of
from ..._types._message_type_registry import KnownTypes, only
from ..._types._remote_type_resolver import described_by, learn_signed
from ._message_templates import MessageTemplates, MessageTexts
from ._subscriber_discovery import EventSubscriber, SubscriberCensus, describe_subscribed_types, read_subscribers

Make = Callable[[], Target[Any]]


class TargetResolver:
    """Uses discovery to find out how to send a message type to an agent.

    Args:
        node: the node that sends the messages.
        arguments: the command's parsed arguments.
        known: the known types. The agent's types are added to them.
        agent, kind: the recipient (empty for any agent) and the message type.
        texts, on_invalid: see `MessageTemplates`.
    """

    def __init__(
        self,
        node: Node,
        arguments: Namespace,
        known: KnownTypes,
        agent: str,
        kind: str,
        texts: MessageTexts,
        on_invalid: Callable[[UsageError], None],
    ) -> None:
        self._node = node
        self._arguments = arguments
        self._known = known
        self._agent = agent
        self._kind = kind
        self._texts = texts
        self._on_invalid = on_invalid
        self._link = link_of(node, arguments)

    async def find(self) -> Make:
        """Return a factory that creates the target of each test. Raises if the agent cannot be reached."""
        if self._arguments.jobs:
            return await self._jobs()
        pattern = self._arguments.pattern
        if pattern in ("event", "durable") or (pattern is None and self._arguments.topic is not None):
            ears = await self._ears()
            return await self._events(self._wanted(ears), ears)
        if self._arguments.topic is not None:
            raise UsageError("--topic is for events: leave it out")
        try:
            return await self._requests()
        except AgentNotFound as error:
            ears = await self._ears() if pattern is None else []
            if wanted := self._wanted(ears):
                return await self._events(wanted, ears)
            if not ears:
                raise
            text = str(error)
            raise AgentNotFound(
                f"{text}{'' if text.endswith('?') else '.'} {describe_subscribed_types(ears, self._kind)}"
            ) from None

    async def names(self) -> dict[int, str]:
        """Return the node names by epoch, which is the last part of an agent's ID. It is empty without a broker."""
        found: dict[int, str] = {}
        with suppress(AgentBusError):
            for service in await self._services():
                with suppress(ValueError):
                    found[int(service.id.rpartition("-")[2], 16)] = service.node
        return found

    async def _services(self) -> list[Service]:
        subject = f"$SRV.INFO.{self._agent}" if self._agent else "$SRV.INFO"
        answers = await self._link.collect(subject, timeout_s=DISCOVERY_S, census=Census(), required=True)
        return [service for service in read_services(answers, ()) if service.realm in ("", self._arguments.realm)]

    # -- requests --------------------------------------------------------------------------------------------------

    async def _requests(self) -> Make:
        node, known, agent, timeout_s = self._node, self._known, self._agent, self._arguments.timeout
        checked: list[MessageTemplates[Message]] = []
        endpoint = await endpoint_of(
            node, self._arguments, known, agent, self._kind, lambda name: checked.append(self._messages(name))
        )
        if not (checked and endpoint.frames and known.get(endpoint.reply)):
            return await self._plain(endpoint.subject)
        messages, reply = checked[0], known.kind(endpoint.reply)
        parts = partial(StreamingRequests, node, messages, reply, agent, timeout_s)
        whole = partial(Requests, node, messages, reply, agent, timeout_s)
        if self._arguments.pattern == "parts":
            return await _tried(parts)
        try:
            return await _tried(whole)
        except SchemaMismatch as error:
            if not names_stream(error):
                raise
            if self._arguments.pattern is None:
                return parts
            if agent:
                raise UsageError(f"agent {agent!r} streams replies to {self._kind!r}. Use --pattern parts") from None
            return whole  # Another agent may give a plain reply.
        except Unauthorized as error:
            if not error.unframed_reply:
                raise
            return await self._plain(endpoint.subject)

    def _messages(self, full_name: str) -> MessageTemplates[Message]:
        return MessageTemplates(self._texts, lambda text: self._known.parsed(full_name, text), self._on_invalid)

    async def _plain(self, subject: str) -> Make:
        messages: MessageTemplates[object] = MessageTemplates(self._texts, read_json, self._on_invalid)
        return await _tried(partial(JsonRequests, self._node, messages, subject, self._arguments.timeout))

    # -- jobs ------------------------------------------------------------------------------------------------------

    async def _jobs(self) -> Make:
        job_type, policies = await self._bidders()
        bidder, timeout_s = min(policies), self._arguments.timeout
        # The types come from the bidder's description, which is signed in a realm with identities.
        description = await self._node.describe(bidder, timeout_s=max(DISCOVERY_S, timeout_s))
        self._known.add_set(description.files.SerializeToString(), f"what agent {bidder!r} describes")
        behavior = next((each for each in description.behaviors if name_of(each.request) == job_type), None)
        if behavior is None:
            raise AgentNotFound(f"a copy of agent {bidder!r} does not handle {job_type}. Stop or upgrade that copy.")
        offer = JobOffer(behavior.reply, self._arguments.value, timeout_s, policies)
        streams = self._arguments.pattern == "parts" or (behavior.parts and not behavior.joins)
        # The trial job also makes the bidders known, so that the test's jobs do not wait for the whole bid window.
        return await _tried(partial(StreamingJobs if streams else Jobs, self._node, self._messages(job_type), offer))

    async def _bidders(self) -> tuple[str, dict[str, str]]:
        """Return the full name of the job type, and the policy of each agent that bids for it."""
        by_type: dict[str, dict[str, set[str]]] = {}
        for service in await self._services():
            for endpoint in service.endpoints:
                if policy := service.policies.get(endpoint.name):
                    by_type.setdefault(endpoint.request, {}).setdefault(service.name, set()).add(policy)
        job_type = only(self._kind, by_type)
        if job_type is None:
            remedy = "Start an agent that bids for it, and check --realm. With identities, use an operator's identity."
            if by_type:
                remedy = f"Write --jobs TYPE [JSON] with one of these types: {', '.join(sorted(by_type))}."
            raise AgentNotFound(f"no agent bids for jobs of type {self._kind!r}. {remedy}")
        return job_type, {name: ", ".join(sorted(policies)) for name, policies in by_type[job_type].items()}

    # -- events ----------------------------------------------------------------------------------------------------

    async def _ears(self) -> list[EventSubscriber]:
        return read_subscribers(await self._services())

    def _wanted(self, ears: Sequence[EventSubscriber]) -> list[EventSubscriber]:
        """Return the subscribers that match the type and ``--pattern``."""
        full_name = only(self._kind, {ear.type for ear in ears})
        wanted = {"event": False, "durable": True}.get(self._arguments.pattern or "")
        return [
            ear
            for ear in ears
            if (ear.type == full_name if full_name else ear.behavior == self._kind) and wanted in (None, ear.durable)
        ]

    async def _events(self, subscribers: Sequence[EventSubscriber], all_subscribers: Sequence[EventSubscriber]) -> Make:
        if not subscribers:
            who = f"agent {self._agent!r} subscribes to" if self._agent else "the agents subscribe to"
            sort = {"event": "live events", "durable": "durable events"}.get(self._arguments.pattern or "", "events")
            raise AgentNotFound(
                f"{who} no {sort} of type {self._kind!r}. {describe_subscribed_types(all_subscribers, self._kind)}"
            )
        topic = self._arguments.topic
        subscriber = next((each for each in subscribers if topic is None or each.hears(topic, each.node)), None)
        if subscriber is None:
            topics = ", ".join(sorted({each.topic_on(each.node) or "none" for each in subscribers}))
            raise UsageError(f"--topic {topic!r} has no subscriber. The topics of {subscribers[0].type} are {topics}")
        if self._known.get(subscriber.type) is None:
            await self._learn(subscriber)
        if self._known.get(subscriber.type) is None:
            raise AgentNotFound(f"type {subscriber.type} is not known here. Give --import, --descriptors or --proto")
        messages = self._messages(subscriber.type)
        by_name = topic is None and not subscriber.durable and bool(self._agent)
        if topic is None:
            if not by_name and {"*", ">"} & set((subscriber.topic or "").split(".")):
                raise UsageError(
                    f"{subscriber.agent!r} subscribes to the topics {subscriber.topic}. Choose one with --topic"
                )
            topic = subscriber.topic_on(subscriber.node)
        look = self._look(
            [each for each in subscribers if each.durable == subscriber.durable], None if by_name else topic
        )
        given = (self._node, messages, topic, look, self._arguments.timeout)
        return (
            partial(DurableEvents, *given)
            if subscriber.durable
            else partial(LiveEvents, *given, self._agent if by_name else "")
        )

    async def _learn(self, ear: EventSubscriber) -> None:
        if self._arguments.identity is not None:
            await learn_signed(self._node, self._known, ear.agent)
            return
        files = await described_by(self._link, self._arguments.realm, ear.agent)
        self._known.add_set(files.SerializeToString(), f"what agent {ear.agent!r} describes")

    def _look(self, ears: Sequence[EventSubscriber], topic: str | None) -> StatisticsPoller:
        """Return a poller for the statistics of these behaviors. It returns nothing while the broker is down."""
        agents = {ear.agent for ear in ears}
        subject = f"$SRV.STATS.{ears[0].agent}" if len(agents) == 1 else "$SRV.STATS"

        async def ask(
            awaited: Collection[str], receive: ReceiveCounts, quiet_s: float | None
        ) -> list[SubscriberCounts]:
            statistics = SubscriberCensus(ears, self._arguments.realm, topic, awaited, receive)
            timeout_s = max(DISCOVERY_S, self._arguments.timeout if awaited else 0.0)
            with suppress(AgentBusError):
                await self._link.collect(subject, timeout_s=timeout_s, census=statistics, quiet_s=quiet_s)
            return statistics.counts

        expected = [ear.label_on(ear.node) for ear in ears if topic is None or ear.hears(topic, ear.node)]
        return StatisticsPoller(ask, expected)


async def _tried(make: Make) -> Make:
    """Send one trial request, and return `make`. Raises if the request cannot be answered."""
    now = time.monotonic()
    try:
        await make().act(ScheduledMessage(0, now, now))
    except DeadlineExceeded, NoResponders, NotConnected, SchemaMismatch, Unauthorized:
        raise
    except AgentBusError:
        pass  # An error reply is still a reply, and the test counts it.
    return make

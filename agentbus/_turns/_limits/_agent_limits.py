"""The limits of one hosted agent: their names, their holders, and the routing of their messages."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

from google.protobuf.message import DecodeError, Message

from ..._support._validation import shown
from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import TURNS_OF
from ...agents._handler_context import Context
from ...agents._middleware import Middleware, built_in
from ...agents._repetition._plain_steps import run_plain_step
from ...agents._turn_middleware import middleware_call_of
from ...errors import ConfigurationError, DefinitionError, SchemaMismatch
from ...messaging._bus import Bus
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import full_name
from ...observability._counters import LimitStatistics
from ...runtime._durable._durable_worker import DurableWorker
from ...storage._key_value_bucket import Bucket
from ...storage._store_access import check_writable
from ...storage.leases._leader_election import bucket_needed_by, open_election_bucket
from .._turn_facts import JournaledContext
from .._waiting import is_within_work
from ._codec import LimitGrants, LimitReport
from ._declaration import FleetLimit, declared_limits, shared_limit
from ._holder import PermitHolder
from ._keeper import limit_key
from ._parked_places import ParkedPlaces
from ._permits import Permit


class _NodeLimits:
    """Passes the messages in a node's inbox to its limits: ``bus.shared(_NodeLimits)``.

    A message reaches only a limit of the agent that has sent it. With identities, the inbox has verified that name.

    Attributes:
        agents: The agents with limits, by name.
        first_numbers: See `PermitHolder`.
    """

    def __init__(self, bus: Bus) -> None:
        self.agents: dict[str, AgentLimits] = {}
        self.first_numbers = count(1 << 40, 1 << 40)
        bus.hear(full_name(LimitReport), self._on_reports)
        bus.hear(full_name(LimitGrants), self._on_grants)

    def _on_reports(self, inbound: Inbound) -> None:
        for holder, report in self._addressed(inbound, LimitReport):
            if inbound.reply:
                holder.election.receive(inbound.inbox, report)

    def _on_grants(self, inbound: Inbound) -> None:
        for holder, reply in self._addressed(inbound, LimitGrants):
            holder.receive(reply)

    def _addressed[M: (LimitReport, LimitGrants)](
        self, inbound: Inbound, kind: type[M]
    ) -> Iterator[tuple[PermitHolder, M]]:
        if (agent := self.agents.get(inbound.frame.source)) is None:
            return
        for payload in inbound.frame.payloads:
            try:
                message = kind.FromString(payload)
            except DecodeError as error:
                raise SchemaMismatch(f"not a {full_name(kind)}: {error}") from None
            if (holder := agent.holders.get(message.limit)) is not None:
                yield holder, message


class AgentLimits:
    """The limits of one copy of an agent. They outlive its restarts.

    Attributes:
        holders: The limits by name.
        parked: The places of the agent's parked turns.
    """

    def __init__(self, host: AgentView) -> None:
        self._host = host
        self._node = host.port.bus.shared(_NodeLimits)
        self._node.agents[host.name] = self
        self._names: dict[FleetLimit, str] = {}  # of the limits among the attributes of the current instance
        self._methods: dict[PermitHolder, set[str]] = {}  # the methods that have each limit as middleware
        self._waiting: dict[Permit, None] = {}
        self._bucket: Bucket | None = None
        self._opening = asyncio.Lock()
        self.holders: dict[str, PermitHolder] = {}
        self.parked = ParkedPlaces(Context(host), self.holders)

    # -- names ---------------------------------------------------------------------------------------------------------

    def read_attributes(self) -> None:
        """Find the named limits of the agent's current instance. Raises `DefinitionError`."""
        self._names = {}
        for name, limit in declared_limits(self._host.agent):
            for other in self._node.agents.values():
                if other is not self and limit in other._names:
                    raise shared_limit(f"the agent {self._host.name!r}", f"the agent {other._host.name!r}")
            self._holder(self._names.setdefault(limit, name), limit)

    def bind(self, method: str, middleware: Sequence[Middleware]) -> tuple[Middleware, ...]:
        """Give each unnamed limit among a method's middleware the name of that method."""
        bound = list(middleware)
        numbers = count(1)
        for index, each in enumerate(middleware):
            if isinstance(each, FleetLimit) and each not in self._names:
                number = next(numbers)
                name = method if number == 1 else f"{method}-{number}"
                self._methods.setdefault(self._unnamed(each, name), set()).add(method)
                bound[index] = built_in(partial(each, name=name))
            elif isinstance(each, FleetLimit):
                self._methods.setdefault(self._named(each), set()).add(method)
        return tuple(bound)

    def _unnamed(self, limit: FleetLimit, name: str) -> PermitHolder:
        if limit.owner is not None:
            raise shared_limit(f"the agent {self._host.name!r}", limit.owner.__qualname__)
        return self._holder(name, limit)

    def _named(self, limit: object) -> PermitHolder:
        if not isinstance(limit, FleetLimit):
            raise ConfigurationError(
                f"limit={shown(limit)} is not a limit. Write `api = limit(10)` in the agent's class, and pass "
                "limit=self.api."
            )
        if limit not in self._names:  # A start hook may have set the attribute.
            self.read_attributes()
        if limit in self._names:
            return self._holder(self._names[limit], limit)
        if limit.owner is not None:
            raise shared_limit(f"the agent {self._host.name!r}", limit.owner.__qualname__)
        raise DefinitionError(
            f"{limit!r} is not an attribute of the agent {self._host.name!r}, so its copies have no name for it. "
            "Write `api = limit(...)` in the agent's class, and pass limit=self.api."
        )

    def _holder(self, name: str, limit: FleetLimit) -> PermitHolder:
        name = re.sub(r"[^A-Za-z0-9_-]", lambda found: f"={ord(found[0]):x}", name)  # It becomes part of a key.
        if name not in self.holders:
            first_number = next(self._node.first_numbers)
            self.holders[name] = PermitHolder(self._host, name, limit.terms, self._open_bucket, first_number)
        return self.holders[name]

    # -- permits -------------------------------------------------------------------------------------------------------

    async def handle(
        self,
        limit: FleetLimit,
        name: str,
        call: Callable[[], Awaitable[Message | None]],
        message: Message,
        ctx: Context,
    ) -> Message | None:
        """Run a handler with a permit. `name` is the name from `bind`, if any."""
        if middleware_call_of(ctx) is not None and not isinstance(ctx, JournaledContext):
            return await call()  # The middleware only checks a caller of a durable method.
        if not name and limit in self._names:
            holder = self._named(limit)
        else:
            holder = self._unnamed(limit, name or full_name(message).replace(".", "-"))
        with Permit(ctx, holder, self._waiting, is_handler=True, may_park=True) as permit:
            if isinstance(ctx, JournaledContext) and ctx.waits.is_resumed and not holder.has_slots:
                return await permit.guard(call)  # Its start was counted, but its errors may still pause the limit.
            return await permit.run(call)

    def permit(self, ctx: Context, limit: object, *, may_park: bool | None = None) -> Permit:
        """Return a permit of a named limit. By default, a turn is not parked within a step, which would be repeated."""
        may_park = not is_within_work() if may_park is None else may_park
        return Permit(ctx, self._named(limit), self._waiting, is_handler=False, may_park=may_park)

    async def plain_step(
        self, ctx: Context, limit: object, name: str, function: Callable[..., Any], args: tuple[Any, ...]
    ) -> Any:
        """Run a step outside a durable turn."""
        with self.permit(ctx, limit) as permit:
            return await permit.run(run_plain_step, name, function, args)

    @property
    def has_waiting_work(self) -> bool:
        """Whether a handler or a step of this copy waits for a permit."""
        return bool(self._waiting)

    def statistics(self) -> dict[str, LimitStatistics]:
        return {name: self._statistics_of(holder) for name, holder in self.holders.items()}

    def _statistics_of(self, holder: PermitHolder) -> LimitStatistics:
        """The keeper also counts the turns that stay queued because their method has this limit."""
        statistics = holder.statistics()
        if holder.election.keeper is None:
            return statistics
        workers = (self._host.workers.get(TURNS_OF + method) for method in self._methods.get(holder, ()))
        intakes = (worker.intake for worker in workers if isinstance(worker, DurableWorker))
        queued = sum(intake.counts()[0] for intake in intakes if intake is not None)
        return replace(statistics, waiting=statistics.waiting + queued)

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    async def prepare(self) -> None:
        """Check that this copy can keep its limits. Raises `StorageFailed` or `Unauthorized`."""
        for name in list(self.holders)[:1]:
            with bucket_needed_by(f"the limit {name!r} covers all copies of the agent {self._host.name!r}, so it"):
                await check_writable(await self._open_bucket(), limit_key(self._host.name, name))

    async def _open_bucket(self) -> Bucket:
        async with self._opening:
            if self._bucket is None:
                self._bucket = await open_election_bucket(self._host.port.bus)
            return self._bucket

    def return_waiting(self) -> None:
        """See `Permit.leave_to_other_copies`."""
        for permit in list(self._waiting):
            permit.leave_to_other_copies()

    async def aclose(self) -> None:
        """Hand the limits over, after the agent's last handler and hook."""
        try:
            await asyncio.gather(*(holder.aclose() for holder in self.holders.values()))
        finally:
            self.abort()

    def abort(self) -> None:
        """End as a crash would."""
        self.parked.stop()
        for holder in self.holders.values():
            holder.abort()
        if self._node.agents.get(self._host.name) is self:
            del self._node.agents[self._host.name]

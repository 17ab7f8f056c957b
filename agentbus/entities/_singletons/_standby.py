"""Checks and updates the recorded types while a copy does not hold the lease.

The rules are the same as for any entity. A release that adds a type records it when its node has started, so that the
older holder stops before it can skip an event of that type. A release that lacks a recorded type does not take the
lease until a rollback or an operator has removed the type.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from google.protobuf.message import DecodeError

from ..._concurrency._tasks import OwnedTasks, cancel
from ..._support._storage_defaults import STORAGE_S
from ...agents._agent_and_node_views import AgentView
from ...errors import AgentBusError, Refused, SchemaMismatch, Unauthorized
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import full_name
from ...messaging._requests._redelivery import STANDBY_S
from ...runtime._behaviors._behavior_worker import answer
from ...runtime._durable._durable_consumer import OPERATOR
from .._codec import RemoveEntityType
from .._copy_status import UNSERVED_S, missing_types_remedy
from .._release_gate import OTHER_RELEASE_S, incompatible_copy
from .._store import EntityStore
from .._takeover import outdated_partitions
from .._types import RecordedTypes

POLL_S = 0.5
TAKEOVER_POLL_S = 0.05


class StandbyRelease:
    """Coordinates a standby's release with the other releases. Use it after `RecordedTypes.check`."""

    def __init__(self, host: AgentView, store: EntityStore, types: RecordedTypes) -> None:
        self._host = host
        self._store = store
        self._types = types
        self._now = host.port.bus.loop.time

    async def _has_holder(self) -> bool:
        return await self._host.port.answers_ping(self._host.name, STANDBY_S)

    async def refuse_beside_incompatible_holder(self) -> None:
        """Raise `ReleaseRefused` if this release both adds and removes methods, and an older holder keeps running."""
        deadline_s = self._now() + OTHER_RELEASE_S
        while self._types.replaces_types and await self._has_holder():
            if self._now() >= deadline_s:
                self._types.refuse(incompatible_copy(self._types, "the running copy"))
            await asyncio.sleep(POLL_S)

    async def record_new_events(self, drain_s: float) -> None:
        """Wait until no older holder can skip an event of this release's types. Its handlers may take `drain_s`."""
        types = self._types
        await types.refresh()
        if not types.has_record or not types.unrecorded_events:
            return
        if types.replaces_types:
            await types.reserve()
            return
        await types.register()
        deadline_s = self._now() + STORAGE_S + drain_s
        while await outdated_partitions(self._store, types.recorded) and self._now() < deadline_s:  # noqa: ASYNC110
            await asyncio.sleep(TAKEOVER_POLL_S)
        await types.refresh()
        await types.save_early_events()

    async def wait_until_types_fit(self, set_waiting: Callable[[bool], None]) -> None:
        """Wait until this copy handles every recorded type.

        Args:
            set_waiting: Called with True if callers should wait, because this copy can take over without an operator.
        """
        bus = self._host.port.bus
        kind = full_name(RemoveEntityType)
        removals = OwnedTasks()

        def receive(inbound: Inbound) -> None:
            removals.spawn(self._remove_type(inbound, set_waiting), f"{self._host.name}: remove a type")

        subscription = bus.listen(bus.subjects.agent(self._host.name, kind), receive, kind, "agentbus.types")
        try:
            await self._poll_types(set_waiting)
        finally:
            subscription.drain()
            cancel(*removals)

    async def _poll_types(self, set_waiting: Callable[[bool], None]) -> None:
        types = self._types
        self._host.log.info(
            "this copy stands by, because it lacks types of another release", missing=list(types.missing)
        )
        warn_at_s = self._now() + UNSERVED_S
        while types.missing:
            set_waiting(types.can_roll_back)
            await asyncio.sleep(POLL_S)  # A standby of the other release takes the lease meanwhile.
            with suppress(AgentBusError):
                await types.refresh()
                if await self._has_holder():
                    warn_at_s = self._now() + UNSERVED_S
                elif types.can_roll_back and self._now() >= warn_at_s - POLL_S:
                    await types.roll_back()
            if types.missing and not types.can_roll_back and self._now() >= warn_at_s:
                warn_at_s = float("inf")
                self._host.log.warning(
                    "this copy does not run the agent, because it does not handle all of its recorded types",
                    missing=list(types.missing),
                    remedy=missing_types_remedy(types.missing),
                )
        set_waiting(True)

    async def _remove_type(self, inbound: Inbound, set_waiting: Callable[[bool], None]) -> None:
        name = self._host.name
        try:
            if inbound.foreign or (inbound.opened is not None and inbound.opened.role != OPERATOR):
                raise Unauthorized(f"{inbound.frame.source!r} may not administer {name!r}. Use an operator's identity.")
            request = RemoveEntityType.FromString(inbound.frame.payloads[0])
            if await self._has_holder():
                raise Refused(f"the running copy of {name!r} still handles {request.type}. Replace or stop it first.")
            record = await self._types.remove(request, ())
            if not self._types.missing:  # A request that follows the command must wait for this copy's start.
                set_waiting(True)
            answer(self._host, inbound, 0, record)
        except DecodeError as error:
            cause = f"the request is not a valid {full_name(RemoveEntityType)} ({error})"
            answer(self._host, inbound, 0, SchemaMismatch(f"{cause}. Send it with `agentbus entity rm-type`."))
        except AgentBusError as error:
            answer(self._host, inbound, 0, error)

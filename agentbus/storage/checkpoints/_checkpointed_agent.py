"""Restores an agent's state before its first message, and saves it periodically and when the agent stops.

A state belongs to an agent name in a realm. An agent that starts under that name, on any node, continues from the
newest checkpoint and at once saves it again, unconverted. If two agents with one name run, only the one that started
last can save, or the first to save if the name had no checkpoint. The other agent stops working when its next save or
`runtime._singletons._ownership_check` detects this. `runtime._singletons._unsaved_events` ties the agent's durable
events to its saves.

After three crashes in a row, a singleton records each delivery attempt, so that an event that crashes the process
becomes a dead letter after five more crashes. If you set `max_deliver`, the event becomes a dead letter after that many
crashes.
"""

from __future__ import annotations

import asyncio
import inspect
from functools import partial
from typing import Any, ClassVar, Protocol, runtime_checkable

from google.protobuf.message import Message

from ..._support._storage_defaults import REPLICAS, default
from ...agents._agent import Agent, is_singleton
from ...agents._decorators import every, on_start, on_stop
from ...agents._handler_context import Context, bus_of, host_of
from ...errors import AgentBusError, CheckpointInvalid, Conflict, NotConnected, StorageFailed
from ...runtime._lifecycle._lifecycle_hooks import last_save
from ...runtime._singletons._ownership_check import OwnershipCheck
from ...runtime._singletons._stream_position import Progress
from ...runtime._singletons._unsaved_events import PositionedEvents, UnsavedEvents
from .._declarations import discard_hint
from ._agent_checkpoints import AgentCheckpoints
from ._codec import ReleaseLineage
from ._release import CheckpointRelease
from ._unsaved_requests import UnsavedRequests

TICK_S = 1.0
"""Seconds between two checks whether a save is due."""


@runtime_checkable
class Checkpointed(Protocol):
    """The interface of an object whose state can be saved in a checkpoint and restored later."""

    def snapshot(self) -> bytes | Message:
        """Return the state as bytes or as a protobuf message. This must have no side effects."""
        ...

    def restore(self, state: bytes) -> None:
        """Restore a state from the bytes or the serialized message of an earlier `snapshot`."""
        ...


class CheckpointedAgent(Agent):
    """An agent whose state survives restarts. Subclasses implement `snapshot` and `restore`.

    See docs/guides/storage.md for the guarantees, and docs/guides/changing-checkpoints.md for new releases.

    A starting copy lets the running copy with its name save and stop, and the earlier copy then stays idle. If the
    earlier copy does not answer for 3 s, its next save gets `Conflict`, and it releases its unsaved events. Before each
    handler or timer, an agent checks for a newer copy if it has reconnected or its last check is over 2 s old. A
    connected agent continues if the bucket does not answer for 3 s.

    If neither copy has saved a checkpoint yet, the copy that saves first stays active. If the active copy stops, the
    idle copy continues after about 12 s, unless the active copy has changed `checkpoint_version` or the durable
    handlers. The idle copy is restarted, so its ``@on_stop`` has run, and its constructor runs again.

    A state with a newer `checkpoint_version` prevents the start, unless you implement `downgrade_checkpoint`. If the
    bucket has no room to keep the other version's last checkpoint, the agent logs a warning and starts without keeping
    it.

    A converted state is saved after all agents of the node have started, and the agent's messages wait until then. So
    that the start cannot block, requests from start hooks are handled at once, and durable events are handled after 30
    s. The state is saved early only if a start hook sends a durable request, a request that calls `ctx.caught_up()`, or
    a request through a third agent. If the node then fails to start, restore the kept checkpoint. A release with the
    same version and durable names handles messages at once, and keeps those changes even if its node fails to start.

    A new durable handler starts with the oldest stored event, unless it continues from another handler:

    * It continues from a handler that the same release removes, if that handler received some of the same events. If
      there are several such handlers, the one with the same method name counts. Without that name, the release is
      refused.
    * It continues from a handler that an earlier release has removed, if the durable name or the method name is equal.
    * Events that the old handler may have started keep their idempotency keys, and their messages keep their ids. This
      holds for the last 32 replaced handlers, and also if you add or remove ``singleton = True``.
    * If two new handlers with overlapping topics replace one handler, only one of them takes over the ids. agentbus
      prefers the handler with the same method name.
    * The ids are recorded with the release's first checkpoint. If the release takes over 30 s to start and then fails,
      the events that it has handled are repeated with different idempotency keys.

    These rules apply to a singleton (see docs/guides/singletons.md):

    * It reads all events for its durable names, and does not share them with other agents.
    * An event that crashes the process becomes a dead letter after at most eight crashes, or after `max_deliver`
      crashes if you set that option. If the holder dies between writing a dead letter and its checkpoint, the event is
      handled again.
    * If a stop, a restart or a quarantine cancels a durable handler, the final save is skipped. The singleton logs an
      error whose field ``lost_requests`` counts the requests that it has confirmed since the previous checkpoint,
      including requests that changed nothing. If there were no such requests, it logs a warning.

    Attributes:
        checkpoint_bucket: The bucket, by default the shared `checkpoints`.
        checkpoint_every_s: Seconds between saves, at least 1, and 5 by default. An unchanged state is saved only after
            durable events. Many unsaved events cause an earlier save.
        checkpoint_version: The version of the state format.
        checkpoint_replicas: The bucket's replicas, by default up to three.
        checkpoint_bucket_bytes: The bucket's size, 256 MiB by default. It must hold two copies of each agent's largest
            state, a third copy during a save, and the checkpoints kept from other versions.
    """

    __agentbus_singleton__ = "each copy would overwrite the checkpoints of the others"
    __agentbus_checkpoints__ = True
    checkpoint_bucket: ClassVar[str] = "checkpoints"
    checkpoint_every_s: ClassVar[float] = 5.0
    checkpoint_version: ClassVar[int] = 1
    checkpoint_replicas: ClassVar[int] = REPLICAS
    checkpoint_bucket_bytes: ClassVar[int] = default(256 << 20)

    __checkpoints: AgentCheckpoints | None = None
    __unsaved: UnsavedEvents | None = None
    __requests: UnsavedRequests
    __saved: bytes | None = None
    __saved_at: float = 0.0
    __reconnects: int = 0

    def snapshot(self) -> bytes | Message:
        """See `Checkpointed.snapshot`."""
        raise NotImplementedError(
            f"{type(self).__name__} is a CheckpointedAgent, so it must implement snapshot and restore"
        )

    def restore(self, state: bytes) -> None:
        """See `Checkpointed.restore`."""
        raise NotImplementedError(
            f"{type(self).__name__} is a CheckpointedAgent, so it must implement snapshot and restore"
        )

    def upgrade_checkpoint(self, state: bytes, version: int) -> bytes | None:
        """Convert a state of an older `checkpoint_version`, or return None to drop it with a warning.

        In both cases, ``agentbus checkpoint restore`` can recover the unconverted state. The method must have no side
        effects, because a copy that starts beside a running copy also calls it in a dry run. The dry run is skipped if
        the conversion might need a ``@lifespan``, or an attribute that cannot be copied.
        """
        raise CheckpointInvalid(
            f"it is of version {version}, and {type(self).__name__} has "
            f"checkpoint_version={self.checkpoint_version}. To convert it, write upgrade_checkpoint(self, state, "
            "version), which returns the state in its new format, or None to drop it"
        )

    def downgrade_checkpoint(self, state: bytes, version: int) -> bytes | None:
        """Convert a state of a newer `checkpoint_version` after a rollback, or return None to drop it."""
        raise CheckpointInvalid(
            f"it is of version {version}, and {type(self).__name__} has checkpoint_version={self.checkpoint_version}. "
            "After a rollback, write downgrade_checkpoint(self, state, version), which returns the state in this "
            "release's format, or None to drop it. To use an earlier state, run `agentbus checkpoint restore`"
        )

    @on_start
    async def restore_checkpoint(self, ctx: Context) -> None:
        """Restores the newest checkpoint, if there is one. Raises `CheckpointInvalid`, `StorageFailed`."""
        release = CheckpointRelease(host_of(ctx))
        bucket = await release.open_bucket()
        await release.check_for_later_entity(bucket)
        self.__checkpoints = AgentCheckpoints(
            bucket,
            ctx,
            version=self.checkpoint_version,
            upgrade=self.upgrade_checkpoint,
            downgrade=self.downgrade_checkpoint,
        )
        self.__saved_at, self.__reconnects = ctx.now(), _reconnects(ctx)
        try:
            found = await self.__checkpoints.claim(ctx.me)
        except CheckpointInvalid as error:
            if hint := discard_hint(ctx.transport.url):
                raise CheckpointInvalid(f"{error}.{hint}", reasons=error.reasons) from None
            raise
        loaded = self.__checkpoints.loaded
        lineage, moved = await release.continue_from(loaded, has_state=found is not None)
        if found is not None:
            self.restore(found.state)
            same_release = loaded is not None and loaded.lineage.history == lineage.history
            self.__saved = found.state if same_release and not self.__checkpoints.other_versions else None
            ctx.log.info("checkpoint restored", number=found.number, size=len(found.state))
        elif self.__checkpoints.other_versions:
            version = self.__checkpoints.other_versions[-1].head.version
            method = "upgrade_checkpoint" if version < self.checkpoint_version else "downgrade_checkpoint"
            bucket_option = "" if self.checkpoint_bucket == "checkpoints" else f" --bucket {self.checkpoint_bucket}"
            command = bus_of(ctx).subjects.command(f"checkpoint restore {ctx.me} v{version}{bucket_option}")
            ctx.log.warning(
                f"{method} returned None for version {version}, so the agent starts without its state",
                remedy=f"if this is a mistake, stop the agent, correct the method, and run `{command}`",
            )
        self.__track_events(ctx, self.__checkpoints, lineage, moved=moved)

    def __track_events(
        self, ctx: Context, checkpoints: AgentCheckpoints, lineage: ReleaseLineage, *, moved: bool
    ) -> None:
        host = host_of(ctx)
        self.__requests = UnsavedRequests(host)
        save = partial(self.save_checkpoint, ctx)
        if is_singleton(self):
            crashes = (checkpoints.progress_of(ctx.me) or Progress()).crashes
            checkpoints.set_lineage(ctx.me, ReleaseLineage(lineage.history, seeds=lineage.seeds))
            self.__unsaved = PositionedEvents(host, save, Progress(crashes, lineage.inherited))
        else:
            checkpoints.set_lineage(ctx.me, lineage)
            self.__unsaved = UnsavedEvents(host, save)
            self.__unsaved.inherited = lineage.inherited
            self.__unsaved.declarations = lineage.history
            self.__unsaved.ownership = OwnershipCheck(
                ctx.transport, lambda: host.connections, partial(self.__check_ownership, ctx, checkpoints)
            )
        self.__unsaved.former_seeds = lineage.seeds
        self.__unsaved.converted = moved or bool(checkpoints.other_versions)
        self.__unsaved.next_save_s = bus_of(ctx).loop.time() + self.checkpoint_every_s
        host.unsaved = self.__unsaved

    async def __check_ownership(self, ctx: Context, checkpoints: AgentCheckpoints, confirmed: bool) -> None:
        if await checkpoints.is_superseded(ctx.me, confirmed=confirmed):
            self.__give_way(ctx)

    def __give_way(self, ctx: Context) -> None:
        if self.__unsaved is not None and not self.__unsaved.closed:
            host_of(ctx).superseded()
            self.__unsaved.close()

    @every(TICK_S)
    async def save_when_due(self, ctx: Context) -> None:
        """Save if a save is due. If the store is unavailable, try again at the next tick."""
        early = self.__unsaved is not None and self.__unsaved.due
        if not early and ctx.now() - self.__saved_at < self.checkpoint_every_s:
            return
        try:
            await self.save_checkpoint(ctx)
        except Conflict:
            raise
        except AgentBusError as error:  # Supervision would treat this as a refusal, which is not logged as an error.
            log = ctx.log.warning if isinstance(error, StorageFailed | NotConnected) else ctx.log.error
            log("checkpoint not saved", error=str(error))
            if self.__unsaved is not None:
                self.__unsaved.save_error = str(error)

    @on_stop
    @last_save
    async def save_at_the_end(self, ctx: Context) -> None:
        """Save one last time, within 15 s or the node's `drain_s`. Raises the errors of `save_checkpoint`."""
        if self.__unsaved is not None and self.__unsaved.closed:
            return
        if isinstance(self.__unsaved, PositionedEvents) and self.__unsaved.torn:
            # The state is opaque, so the cancelled handler's partial changes cannot be separated from other changes.
            self.__requests.report_loss()
            return
        if self.__checkpoints and self.__unsaved and (handled := self.__unsaved.handled_around_gaps()):
            self.__checkpoints.set_handled(ctx.me, handled)
            self.__saved = None
        try:
            await self.save_checkpoint(ctx)
        except (StorageFailed, NotConnected, asyncio.CancelledError):
            ctx.log.error("the last checkpoint was not saved, so the changes since the previous one may be lost")
            raise

    async def save_checkpoint(self, ctx: Context) -> None:
        """Save now if the state has changed or the node has reconnected since the last save.

        A singleton first waits for its running durable handlers. If the caller is such a handler, the checkpoint counts
        the handler's event as done, and the event is not retried even if the handler raises an exception afterwards.
        Each save of a singleton can delay new durable handlers while it waits. A long handler postpones the checkpoint.

        A converted state is saved only once the node has started. Until then, the call returns at once in `@on_start`
        and in the requests that a start hook sends. After a failed start, this method does nothing.

        Raises:
            Conflict: A later copy has saved, so this agent stops working. The error is retryable for a caller.
            StorageFailed: The write was not acknowledged in time, or a singleton has waited 30 s for its handlers.
        """
        checkpoints, unsaved = self.__checkpoints, self.__unsaved
        if checkpoints is None or unsaved is None:  # the agent has not started
            return
        if await unsaved.postpones_save():
            return
        try:
            async with unsaved.commit() as must_write:
                state, progress = _serialize(self.snapshot(), type(self)), unsaved.progress()
                requests = self.__requests.in_snapshot()
                reconnects = _reconnects(ctx)  # the broker may have been restored from a backup meanwhile
                saved = self.__saved, checkpoints.progress_of(ctx.me), self.__reconnects
                if must_write or (state, progress, reconnects) != saved:
                    self.__saved = None  # a save that fails may still replace the saved state
                    if reconnects != self.__reconnects:
                        checkpoints.distrust_chunks(ctx.me)
                    checkpoints.set_progress(ctx.me, progress)
                    await bus_of(ctx).track_write(checkpoints.save(ctx.me, state))
                    self.__saved, self.__reconnects = state, reconnects
                self.__requests.saved = requests
        except Conflict as conflict:
            self.__give_way(ctx)
            conflict.retryable = True  # The handler's change was not saved, and the later copy can repeat the call.
            raise
        self.__saved_at = ctx.now()
        unsaved.next_save_s = bus_of(ctx).loop.time() + self.checkpoint_every_s
        unsaved.save_error = ""


def _serialize(snapshot: Any, agent: type) -> bytes:
    if isinstance(snapshot, bytes):
        return snapshot
    if hasattr(snapshot, "SerializeToString"):
        return snapshot.SerializeToString(deterministic=True)
    remedy = "Return a Message, or bytes such as json.dumps(state).encode()."
    if isinstance(snapshot, str):
        remedy = "Return text.encode(), and call state.decode() in restore."
    elif inspect.iscoroutine(snapshot):
        snapshot.close()
        remedy = "Declare it with `def` instead of `async def`."
    raise TypeError(f"{agent.__name__}.snapshot returned {type(snapshot).__name__}, which cannot be saved. {remedy}")


def _reconnects(ctx: Context) -> int:
    statistics = getattr(ctx.transport, "statistics", None)
    return getattr(statistics(), "reconnects", 0) if statistics else 0

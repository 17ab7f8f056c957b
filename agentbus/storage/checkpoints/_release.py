"""Checks the class of a starting `CheckpointedAgent` against what is stored under its name. It writes nothing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from ..._support._storage_defaults import ENTITY_PREFIX
from ...agents._agent_and_node_views import AgentView
from ...errors import AgentBusError, CheckpointInvalid, StorageFailed, Unauthorized, error_text
from ...messaging._durable._durable_streams import log_spec
from ...messaging._sites._site_placement import site_of
from ...runtime._singletons._former_seeds import FormerSeeds
from ...transports._domains import DomainTransport
from ...transports._interface import StoredMessage, StreamLimits, last_confirmed
from .._declarations import Comparison, Declaration, History, Refusal, ReleaseRefused, compare, with_started
from .._key_value_bucket import Bucket, attach_bucket
from ._checkpoint_store import Checkpoints
from ._codec import Head, ReleaseLineage
from ._seed_succession import SeedSuccession
from ._succession import Succession, declaration_of, history_of, stored_history
from ._trial_copy import trial_copy

if TYPE_CHECKING:
    from ._checkpointed_agent import CheckpointedAgent

SHARED_BUCKET = "checkpoints"
_OTHERWISE = "To start with an empty state, and handle the stored events again, give the agent another name."


class CheckpointRelease:
    """The release that one copy of an agent with checkpoints runs.

    Attributes:
        site, bucket: Where its checkpoints are stored.
    """

    def __init__(self, host: AgentView) -> None:
        self._host = host
        self._agent = cast("CheckpointedAgent", host.agent)
        self._transport = host.port.bus.transport
        self._realm = host.port.bus.subjects.realm
        self._declaration = declaration_of(host, self._agent.checkpoint_version)
        self._follows_singleton = False
        self.site = site_of(self._transport)
        self.bucket = self._agent.checkpoint_bucket

    async def open_bucket(self) -> Bucket:
        """Open the bucket of the checkpoints."""
        return await Bucket.open(
            self._transport,
            self.bucket,
            realm=self._realm,
            replicas=self._agent.checkpoint_replicas,
            max_bytes=self._agent.checkpoint_bucket_bytes,
            site=self.site,
        )

    async def history(self) -> History:
        """Return the history of the newest checkpoint, by a confirmed read."""
        return await stored_history(await self.open_bucket(), self._host.name)

    async def follows_singleton(self) -> bool:
        """Return whether a singleton is known to have saved the checkpoint, so that no ordinary copy is running."""
        if not self._follows_singleton:
            with suppress(AgentBusError):  # The agent's start reports that.
                history = await self.history()
                self._follows_singleton = bool(history) and history[-1].kind == "singleton"
        return self._follows_singleton

    async def may_resume(self) -> bool:
        """Return whether a superseded copy may continue. It must not roll a later declaration back on its own."""
        known = self._host.unsaved.declarations if self._host.unsaved is not None else ()
        history = await self.history()
        if not history or history[-1].kind != "checkpointed" or history[-1] not in known:
            return False
        try:
            await self.check_beside_running_copy()
        except ReleaseRefused:
            return False
        return True

    async def check_beside_running_copy(self) -> None:
        """Raise `ReleaseRefused` if this release could not take over from the copy that is running."""
        bucket = await self.open_bucket()
        history = await stored_history(bucket, self._host.name)
        if not history:
            await self._check_for_state_elsewhere()
            return
        await self.check_for_later_entity(bucket)
        self._follows_singleton = history[-1].kind == "singleton"
        if self._follows_singleton and self._declaration.kind != "singleton":
            raise self._error(
                Refusal(
                    "the agent is running as a singleton, but this class is not a singleton",
                    "Keep `singleton = True`, or stop all copies of the singleton first, including standbys.",
                )
            )
        comparison = compare(
            history,
            self._declaration,
            upgrades=self._overrides("upgrade_checkpoint"),
            downgrades=self._overrides("downgrade_checkpoint"),
        )
        if comparison.refusal is not None:
            raise self._error(comparison.refusal)
        if history[-1].version != self._declaration.version and self._converts_first():
            trial = Checkpoints(bucket, version=self._declaration.version, upgrade=self._try, downgrade=self._try)
            with suppress(CheckpointInvalid):  # The running copy has replaced the chunks meanwhile.
                await trial.load(self._host.name)

    def _overrides(self, method: str) -> bool:
        return sum(method in vars(base) for base in type(self._agent).__mro__) > 1

    def _converts_first(self) -> bool:
        """Return whether the conversion precedes all hooks, so that it cannot need anything that they prepare."""
        behaviors = self._host.behaviors
        first = [each.name for each in behaviors.start[:1]]
        own_hook = first == ["restore_checkpoint"] and not self._overrides("restore_checkpoint")
        return own_hook and all(each.beside for each in behaviors.lifespans)

    def _try(self, state: bytes, version: int) -> None:
        method = "upgrade_checkpoint" if version < self._declaration.version else "downgrade_checkpoint"
        copy, missing = trial_copy(self._agent)
        if any(hasattr(type(copy), name) for name in missing):  # The copy would use the class's value instead.
            return
        try:
            getattr(copy, method)(state, version)
        except Exception as error:
            if isinstance(error, AttributeError) and error.obj is copy and hasattr(self._agent, error.name or ""):
                return
            cause = f"{method} fails for the state of version {version} ({type(error).__name__}: {error_text(error)})"
            raise self._error(Refusal(cause, f"Correct {method}.")) from error

    async def continue_from(self, loaded: Head | None, *, has_state: bool) -> tuple[ReleaseLineage, bool]:
        """Return this release's lineage with all positions, and `Succession.moved`. Raises `ReleaseRefused`."""
        if loaded is None:
            await self._check_for_state_elsewhere()
            seeds = await self._former_seeds((), Comparison(), {}, has_state=False)
            return ReleaseLineage((self._declaration,), seeds=seeds), False
        history = history_of(loaded)
        comparison = compare(history, self._declaration, upgrades=True, downgrades=True)  # It is converted already.
        if comparison.refusal is not None and has_state:
            raise self._error(comparison.refusal)
        succession = Succession(self._host, loaded)
        positions = await succession.positions(self._declaration, comparison, has_state=has_state)
        seeds = await self._former_seeds(history, comparison, loaded.lineage.seeds, has_state=has_state)
        return ReleaseLineage(with_started(history, self._declaration), positions, seeds=seeds), succession.moved

    async def _former_seeds(
        self, history: History, comparison: Comparison, stored: FormerSeeds, *, has_state: bool
    ) -> FormerSeeds:
        starting = self._declaration
        # Equal declarations may differ in the names of their methods, and those names distinguish equal readers.
        is_restart = bool(history) and history[-1] == starting and _methods(history[-1]) == _methods(starting)
        log = log_spec(self._realm, StreamLimits()).name
        if is_restart or not starting.readers or not await self._exists(log):
            return stored
        return await SeedSuccession(self._host, log, stored).seeds(history, starting, comparison, has_state=has_state)

    async def _check_for_state_elsewhere(self) -> None:
        """An agent without a checkpoint must not begin again if its name has a state in another place."""
        name = self._host.name
        if await self._entity_marker():
            cause = "an entity has stored state under that name, and a checkpointed agent cannot use that state"
            raise self._error(Refusal(cause, f"Keep the class an Entity. {_OTHERWISE}"))
        if self.bucket != SHARED_BUCKET and await self._exists(f"KV_{self._realm}_{SHARED_BUCKET}"):
            shared = await attach_bucket(self._transport, self._realm, SHARED_BUCKET, self.site)
            if await stored_history(shared, name):
                raise self._other_bucket()

    async def check_for_unsaved_state(self, runs_with: Callable[[str], Awaitable[bool]]) -> None:
        """Raise `ReleaseRefused` if a copy `runs_with` the shared bucket. It may not have saved a checkpoint yet."""
        if self.bucket != SHARED_BUCKET and await runs_with(SHARED_BUCKET) and not await self.history():
            raise self._other_bucket()

    def _other_bucket(self) -> Exception:
        cause = f"its checkpoint is in the bucket {SHARED_BUCKET!r}, and not in {self.bucket!r}"
        remedy = "Remove checkpoint_bucket. If the bucket is too small, run `agentbus cluster --max-bytes`."
        return self._error(Refusal(cause, f"{remedy} {_OTHERWISE}"))

    async def check_for_later_entity(self, bucket: Bucket) -> None:
        """Raise `ReleaseRefused` if an entity has replaced the agent. Call this before the checkpoint is claimed."""
        if (marker := await self._entity_marker()) is None:
            return
        name = self._host.name
        version = self._declaration.version
        history = await stored_history(bucket, name)
        if not history or history[-1].version != version:
            return
        for slot in range(2):
            head = await last_confirmed(self._transport, bucket.stream, f"$KV.{bucket.name}.{name}.{slot}")
            if head is not None and head.time_s >= marker.time_s:
                return
        raise self._error(
            Refusal(
                "an entity of that name has run since the last checkpoint, and the agent would repeat its events",
                "Keep the class an Entity. To continue from the checkpoint without the entity's states, and handle "
                f"those events again, stop the entity, set checkpoint_version = {version + 1}, and write an "
                "upgrade_checkpoint that returns the state unchanged.",
            )
        )

    async def _entity_marker(self) -> StoredMessage | None:
        """Not every agent may read the bucket of an entity with its name, but all may read its markers in the log."""
        log = log_spec(self._realm, StreamLimits()).name
        if not self._declaration.readers or not await self._exists(log):
            return None
        return await self._transport.last(log, f"{self._realm}.marker.*.{ENTITY_PREFIX}{self._host.name}.*")

    async def _exists(self, stream: str) -> bool:
        with suppress(Unauthorized):
            if isinstance(self._transport, DomainTransport):
                return await self._transport.stream_layout(stream) is not None
            with suppress(StorageFailed):  # Other transports have no separate error for a missing stream.
                await self._transport.after(stream, ">", 0)
                return True
        return False

    def _error(self, refusal: Refusal) -> Exception:
        return refusal.error(self._host.name, self._transport.url)


def _methods(declaration: Declaration) -> list[str]:
    return [reader.method for reader in declaration.readers]

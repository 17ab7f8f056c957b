"""Refuses to start an agent with one key if it would ignore a state stored under its name, or repeat events."""

from __future__ import annotations

from typing import cast

from ...agents._agent import has_checkpoints
from ...agents._agent_and_node_views import AgentView
from ...messaging._encoding._serialization import full_name
from ...storage import Delete, Put
from ...storage._declarations import Refusal
from ...storage.checkpoints._checkpointed_agent import CheckpointedAgent
from ...storage.checkpoints._codec import slot_contents
from ...storage.leases._leader_election import BUCKET
from ...transports._current_reads import read_next
from ...transports._interface import StoredMessage, makes_streams
from .._codec import AgentSnapshot
from .._model import TYPES_KEY, bucket_name, key_token, one_key_prefix
from .._releases._declaration import EntityRelease
from .._releases._lookups import bucket_value
from .._store import EntityStore
from ._import import declared_readers
from ._stored_state import AgentRecords

_OTHERWISE = "To start with an empty state, and handle the stored events again, give the agent another name."


async def keyed_entity_marker(host: AgentView, store: EntityStore) -> StoredMessage | None:
    """Return the last log marker of an entity with the agent's name. Not every agent may read the entity's bucket."""
    pattern = f"{store.streams.subjects.realm}.marker.*.{bucket_name(host.name)}.*"
    return await store.transport.last(store.streams.log, pattern)


async def keyed_entity_refusal(
    host: AgentView, store: EntityStore, records: AgentRecords, marker: StoredMessage | None, version: int
) -> Refusal | None:
    """Return a refusal if an entity with keys has used the agent's name since its state of `version` was stored."""
    cause = "an entity with keys has stored states under that name, and an agent with one state cannot use them"
    if not records.written_s:
        may_read = makes_streams(store.transport)
        if marker is None and not (may_read and await bucket_value(store, bucket_name(host.name), TYPES_KEY)):
            return None
        return Refusal(cause, f"Keep the class an Entity with key=. {_OTHERWISE}")
    if marker is None or marker.time_s <= records.written_s:
        return None
    if not has_checkpoints(host.agent):
        return Refusal(cause, f"Keep the class an Entity with key=. {_OTHERWISE}")
    if max(1, version) != cast("CheckpointedAgent", host.agent).checkpoint_version:
        return None
    return Refusal(
        "an entity of that name has run since the last checkpoint, and the agent would repeat its events",
        "Keep the class an Entity. To continue from the checkpoint without the entity's states, and handle those "
        f"events again, stop the entity, set checkpoint_version = {max(1, version) + 1}, and write an "
        "upgrade_checkpoint that returns the state unchanged.",
    )


async def other_bucket_refusal(host: AgentView, store: EntityStore) -> Refusal | None:
    """Return a refusal if an agent without a state in its own bucket has one in the shared bucket."""
    if store.bucket_name == BUCKET:
        return None
    heads = [await bucket_value(store, BUCKET, f"{host.name}.{slot}") for slot in range(2)]
    has_checkpoint = any(each and not slot_contents(each)[0] for each in heads)
    if not has_checkpoint and not await bucket_value(store, BUCKET, one_key_prefix(host.name) + TYPES_KEY):
        return None
    cause = f"its checkpoint is in the bucket {BUCKET!r}, and not in {store.bucket_name!r}"
    remedy = "Remove checkpoint_bucket. If the bucket is too small, run `agentbus cluster --max-bytes`."
    return Refusal(cause, f"{remedy} {_OTHERWISE}")


def other_kind_refusal(host: AgentView, release: EntityRelease, records: AgentRecords, version: int) -> Refusal | None:
    """Return a refusal if a checkpointed agent and an entity would misread each other's state of this version."""
    is_snapshot = not records.has_run or records.types.state == full_name(AgentSnapshot)
    if not records.written_s or is_snapshot == has_checkpoints(host.agent):
        return None
    if not is_snapshot:
        cause = "an Entity has stored its state under that name, and a checkpointed agent cannot use that state"
        return Refusal(cause, f"Keep the class an Entity. {_OTHERWISE}")
    if release.upgrade is not None and release.version > max(1, version):
        return None
    return Refusal(
        "its state is the snapshot of a CheckpointedAgent",
        f"Set state_version = {max(1, version) + 1}, and write upgrade_state(self, state, version), which receives the "
        "snapshot and its checkpoint_version, and returns the entity's state.",
    )


async def shared_name_refusal(host: AgentView, store: EntityStore) -> Refusal | None:
    """Claim the durable names of an agent that is not a singleton, and return a refusal if one is already claimed.

    Ordinary agents with the same durable name share its events, but checkpointed agents cannot. An agent may write only
    keys under its own name, so each agent stores its own claim, and the oldest claim wins.
    """
    readers = declared_readers(host).values()
    keys = {each: f"claims.{each.consumer}.{key_token(each.topic) or '='}" for each in readers}
    stored = await store.read(list(keys.values()))
    if missing := [key for key, each in zip(keys.values(), stored, strict=True) if not each or not each.body]:
        await store.write([Put(key, host.name.encode()) for key in missing])
    for reader in readers:
        if (owner := await _oldest_claim(store, keys[reader])) != host.name:
            await store.write([Delete(key) for key in keys.values()])
            return Refusal(
                f"the checkpointed agent {owner!r} has the durable name {reader.durable!r} too. These agents cannot "
                "share its events, so each of them would handle all events",
                "If both should handle all events, give each its own durable name. To divide them, use an Entity.",
            )
    return None


async def _oldest_claim(store: EntityStore, key: str) -> str:
    bucket = store.bucket.name.removeprefix("KV_")
    pattern = f"$KV.{bucket}.{one_key_prefix('*')}{key}"
    after = 0
    while claim := (await read_next(store.transport, store.bucket.name, [pattern], after)).messages[0]:
        if claim.body:
            return claim.body.decode(errors="replace")
        after = claim.sequence
    return ""

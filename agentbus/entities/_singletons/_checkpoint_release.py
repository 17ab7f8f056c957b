"""Compares the class of a checkpointed agent with its stored state.

The agent's handlers follow the same rules as those of an entity. Its state is opaque, so only `checkpoint_version`
describes it. That version is stored in the entry instead of the record of types, because a release may also convert
the state to a lower version.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from ...errors import CheckpointInvalid, error_text
from ...storage._declarations import Refusal
from ...storage.checkpoints._checkpointed_agent import CheckpointedAgent
from ...storage.checkpoints._trial_copy import trial_copy
from .._codec import AgentSnapshot
from .._model import ABSENT, DAMAGED, KeyEntry
from .._releases._declaration import EntityRelease
from .._workers import KeyedEventWorker


def checkpoint_release(workers: Sequence[KeyedEventWorker]) -> EntityRelease:
    """Return the declaration of a checkpointed agent."""
    return EntityRelease(
        state=AgentSnapshot,
        reminders=(),
        events=list(dict.fromkeys(each.spec.type for each in workers)),
        methods=[each.method for each in workers],
        version=1,
        upgrade=None,
        retired_fields=(),
        former_fields=frozenset(),
        former_functions={},
        start_from="oldest",
    )


def _conversion(agent: CheckpointedAgent, version: int) -> str:
    return "upgrade_checkpoint" if version < agent.checkpoint_version else "downgrade_checkpoint"


def _overrides(agent: CheckpointedAgent, method: str) -> bool:
    return sum(method in vars(base) for base in type(agent).__mro__) > 1


def version_refusal(agent: CheckpointedAgent, version: int) -> Refusal | None:
    """Return why the class cannot use a stored state of this version, or None. An absent state has the version 0."""
    if version in (0, agent.checkpoint_version) or _overrides(agent, method := _conversion(agent, version)):
        return None
    cause = f"the stored state has version {version}, but the class has checkpoint_version = {agent.checkpoint_version}"
    remedy = f"Write {method}(self, state, version), which returns the state in this release's format."
    if version > agent.checkpoint_version:
        remedy += " To use an earlier state instead, run `agentbus checkpoint restore`."
    return Refusal(cause, remedy)


def trial_refusal(agent: CheckpointedAgent, entry: KeyEntry) -> Refusal | None:
    """Dry-run the conversion on a copy of the agent. This is skipped if the conversion may depend on a lifespan."""
    if entry is DAMAGED or any(not each.beside for each in agent.behaviors.lifespans):
        return None
    copy, missing = trial_copy(agent)
    if any(hasattr(type(copy), name) for name in missing):  # The copy would use the class's value instead.
        return None
    method = _conversion(agent, entry.version)
    try:
        _converted(cast("CheckpointedAgent", copy), entry)
    except Exception as error:
        if isinstance(error, AttributeError) and error.obj is copy and hasattr(agent, error.name or ""):
            return None
        cause = f"{method} fails for the state of version {entry.version} ({type(error).__name__}: {error_text(error)})"
        return Refusal(cause, f"Correct {method}.")
    return None


def converted_state(agent: CheckpointedAgent, name: str, entry: KeyEntry) -> bytes | None:
    """Return the state for `restore`, or None if there is none. Raises `CheckpointInvalid`."""
    if entry is DAMAGED:
        reason = "its stored state is damaged"
        raise CheckpointInvalid(
            f"{name!r} cannot start, because {reason}. Restore a backup, or run `agentbus checkpoint restore`.",
            reasons=[reason],
        )
    if entry == ABSENT:
        return None
    if entry.version == agent.checkpoint_version:
        return entry.state
    return _converted(agent, entry)


def _converted(agent: CheckpointedAgent, entry: KeyEntry) -> bytes:
    method = _conversion(agent, entry.version)
    if (state := getattr(agent, method)(entry.state, entry.version)) is None:
        raise CheckpointInvalid(
            f"{method} returned None for the state of version {entry.version}. Return the converted state, or the "
            "snapshot of an empty state to start again."
        )
    return state

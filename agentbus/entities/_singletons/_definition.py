"""Turns the behaviors of a class into transactions of one key."""

from __future__ import annotations

import inspect
from dataclasses import replace

from ..._support._storage_defaults import is_default
from ...agents._agent import Agent, has_checkpoints
from ...agents._behavior_collection import specs_of
from ...agents._behavior_specs import TURNS_OF, OnSpec, PolicySpec, RpcSpec
from ...errors import DefinitionError
from .._codec import DeleteEntityKey, SkipEntityWork
from .._context import reminder_key
from .._model import one_key
from .._operators import remove_entity_type, skip_entity_work
from .._undoing import rolling_back
from ._checkpoint_runner import CheckpointRunner
from ._runner import SingletonEntityRunner


def give_one_key(cls: type[Agent]) -> None:
    """Adapt a new subclass of `CheckpointedAgent`, or of `Entity` if it is a singleton. Raises `DefinitionError`."""
    cls.__agentbus_runner__ = CheckpointRunner if has_checkpoints(cls) else SingletonEntityRunner
    if has_checkpoints(cls):
        for command in (skip_entity_work, remove_entity_type):
            setattr(cls, command.__name__, command)
    found = specs_of(cls)
    cls.behaviors = replace(
        found, on=tuple(_adapted(cls, each) for each in found.on), rpc=tuple(_adapted(cls, each) for each in found.rpc)
    )


def _adapted[SpecT: (OnSpec, RpcSpec)](cls: type[Agent], spec: SpecT) -> SpecT:
    """Add `rolling_back` to a transactional behavior. Also set its key, unless it keeps its ordinary worker."""
    middleware = (*spec.middleware, rolling_back)
    if spec.key is reminder_key:
        return replace(spec, concurrency=1, middleware=middleware)
    is_administration = spec.type in (DeleteEntityKey, SkipEntityWork)
    if not is_administration and not _is_transaction(cls, spec):
        return spec
    if problem := "" if is_administration else _problem(cls, spec):
        raise DefinitionError(f"{cls.__qualname__}.{spec.method_name}: {problem}")
    if isinstance(spec, OnSpec):
        if not spec.durable:
            return replace(spec, middleware=middleware)
        return replace(spec, key=one_key, durable="{agent}", concurrency=1, middleware=middleware)
    if isinstance(spec, PolicySpec) or spec.approval or spec.meter:
        return replace(spec, key=None, key_scope=None, concurrency=1, middleware=middleware)
    return replace(
        spec,
        key=one_key,
        key_scope="realm",
        honors_ids=not spec.read_only,
        concurrency=spec.concurrency if spec.read_only else 1,
        middleware=middleware,
    )


def _is_transaction(cls: type[Agent], spec: OnSpec | RpcSpec) -> bool:
    """Exclude streaming replies and turns, which have no time limit, and built-ins, which use no user state."""
    if spec.name.startswith(TURNS_OF) or (isinstance(spec, RpcSpec) and spec.parts):
        return False
    method = inspect.getattr_static(cls, spec.name).__get__(object(), cls)
    return not str(getattr(method, "__module__", "")).startswith("agentbus.")


def _problem(cls: type[Agent], spec: OnSpec | RpcSpec) -> str:
    if isinstance(spec, OnSpec) and spec.start_from is not None:
        return "an agent with stored state keeps one position for all its methods. Remove start_from=."
    if spec.key is not None and not has_checkpoints(cls):
        return "a singleton has only one key. Remove key=, or remove `singleton = True`."
    if spec.concurrency == 1 or is_default(spec.concurrency) or (isinstance(spec, RpcSpec) and spec.read_only):
        return ""
    return (
        f"concurrency={spec.concurrency} is not possible, because the handlers that can change the state run one at a "
        "time. Remove concurrency=, and add read_only=True to requests that only read. To handle independent "
        "keys concurrently, use an Entity with key=."
    )

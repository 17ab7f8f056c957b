"""The rows of checkpointed agents and singletons."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from agentbus import Agent, Context, on, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.storage import CheckpointedAgent

from . import method_changes
from .table import (
    KEYS,
    Add,
    Entry,
    Extra,
    FailsToStart,
    Kind,
    Numbers,
    Read,
    Refused,
    Replace,
    Roll,
    Row,
    there_and_back,
)

HANDLER_S = 0.002


class Book(CheckpointedAgent):
    """Each version saves its lists under another JSON key, so a state that was not converted cannot be restored."""

    def __init__(self) -> None:
        self.lists: dict[str, list[int]] = {key: [] for key in KEYS}

    def snapshot(self) -> bytes:
        return json.dumps({f"v{self.checkpoint_version}": self.lists}).encode()

    def restore(self, state: bytes) -> None:
        self.lists = json.loads(state)[f"v{self.checkpoint_version}"]

    @rpc(Add, Numbers)
    async def add(self, add: Add, ctx: Context) -> Numbers:
        await asyncio.sleep(HANDLER_S)
        self.lists[add.key].append(add.number)
        return Numbers(numbers=[])

    @rpc(Read, Numbers, read_only=True)
    async def read(self, read: Read, ctx: Context) -> Numbers:
        return Numbers(numbers=self.lists[read.key])


class EntityBook(Entity):
    state = Numbers

    @on(Entry, key="key")
    async def enter(self, entry: Entry, ctx: EntityContext[Numbers]) -> None:
        ctx.state.numbers.append(entry.number)

    @rpc(Add, Numbers, key="key")
    async def add(self, add: Add, ctx: EntityContext[Numbers]) -> Numbers:
        ctx.state.numbers.append(add.number)
        return Numbers(numbers=[])

    @rpc(Read, Numbers, key="key")
    async def read(self, read: Read, ctx: EntityContext[Numbers]) -> Numbers:
        return ctx.state


def convert(self: Book, state: bytes, version: int) -> bytes:
    return json.dumps({f"v{self.checkpoint_version}": json.loads(state)[f"v{version}"]}).encode()


def handler(event: type[Entry | Extra] = Entry, durable: str = "book", **options: Any) -> partial[object]:
    """Return a durable `@on` method for `release_of`, which gives the method its name."""
    return partial(_method, on(event, durable=durable, **options))


def _method(decorator: Callable[[Any], object], name: str) -> object:
    async def method(self: Book, entry: Entry | Extra, ctx: Context) -> None:
        await asyncio.sleep(HANDLER_S)
        self.lists[entry.key].append(entry.number)

    method.__name__ = name
    return decorator(method)


def release_of(kind: Kind, **members: Any) -> type[Agent]:
    """Return a subclass of `Book`. Its method `enter` handles `Entry`, unless `members` replaces it."""
    members = {"singleton": kind == "singleton", "enter": handler(), **members}
    methods = {name: members[name](name) for name in members if type(members[name]) is partial}
    return type("Release", (Book,), members | methods)


def _listed(kind: Kind) -> Iterator[Row]:
    release = partial(release_of, kind)
    first = release()
    second = release(checkpoint_version=2, upgrade_checkpoint=convert)
    for change, start, steps in method_changes.listed(release, handler):
        yield Row(change, kind, start, steps)
    yield Row(
        "Change the format of the snapshot",
        kind,
        first,
        (
            Refused(release(checkpoint_version=2), "upgrade_checkpoint"),
            FailsToStart(second),
            Roll(second),
            Refused(first, "downgrade_checkpoint"),
            Roll(release(downgrade_checkpoint=convert)),
            Roll(second),
        ),
    )
    yield Row("Rename a durable name", kind, first, there_and_back(first, release(enter=handler(durable="ledger"))))
    yield Row(
        "Set `checkpoint_bucket`",
        kind,
        first,
        (Refused(release(checkpoint_bucket="other"), "Remove checkpoint_bucket"), Roll(first)),
    )
    yield Row(
        "Turn an entity into another kind of agent",
        kind,
        EntityBook,
        (Refused(first, "Keep the class an Entity"), Roll(EntityBook)),
    )


def _between_kinds() -> Row:
    plain = release_of("checkpointed")
    single = release_of("singleton")
    steps = Replace(single), Replace(plain), Replace(single)
    return Row("Add or remove `singleton = True`", "checkpointed", plain, steps)


def _unlisted(kind: Kind) -> Iterator[Row]:
    release = partial(release_of, kind)
    for change, start, steps in method_changes.unlisted(release, handler):
        yield Row(change, kind, start, steps, listed=False)
    first = release(downgrade_checkpoint=convert)
    third = release(checkpoint_version=3, upgrade_checkpoint=convert, enter=None, record=handler())
    yield Row("Skip a version and rename a method", kind, first, there_and_back(first, third), listed=False)


ROWS = (
    *_listed("checkpointed"),
    *_listed("singleton"),
    _between_kinds(),
    *_unlisted("checkpointed"),
    *_unlisted("singleton"),
)

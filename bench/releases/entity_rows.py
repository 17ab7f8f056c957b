"""The rows of entities."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from agentbus import Agent, Context, Message, field, on, on_start, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.storage import Bucket, Checkpoints

from . import method_changes
from .checkpoint_rows import release_of
from .table import (
    AGENT,
    Add,
    Entry,
    Extra,
    FailsToStart,
    Numbers,
    Read,
    Refused,
    Replace,
    Roll,
    Row,
    Step,
    there_and_back,
)


class Noted(Message, package="bench.releases"):
    numbers: list[int]
    note: str


class Renamed(Message, package="bench.releases"):
    values: list[int]


class RenamedWithNumber(Message, package="bench.releases"):
    values: list[int] = field(number=Numbers.DESCRIPTOR.fields[0].number)


class Floats(Message, package="bench.releases"):
    numbers: list[float]


class Moved(Message, package="bench.moved"):
    numbers: list[int]


def numbers_in(state: Any) -> Any:
    return getattr(state, state.DESCRIPTOR.fields[0].name)


class Book(Entity):
    state = Numbers

    @rpc(Add, Numbers, key="key")
    async def add(self, add: Add, ctx: EntityContext[Any]) -> Numbers:
        numbers_in(ctx.state).append(add.number)
        if isinstance(ctx.state, Noted):
            ctx.state.note = "added"
        return Numbers(numbers=[])

    @rpc(Read, Numbers, key="key")
    async def read(self, read: Read, ctx: EntityContext[Any]) -> Numbers:
        return Numbers(numbers=[int(each) for each in numbers_in(ctx.state)])


class Successor(Book):
    """Replaces a singleton, and includes the lists of its last checkpoint in the replies."""

    @on_start
    async def load(self, ctx: Context) -> None:
        saved = await Checkpoints(await Bucket.open(ctx, "checkpoints")).load(AGENT)
        self.earlier: dict[str, list[int]] = json.loads(saved.state)["v1"] if saved else {}

    @rpc(Read, Numbers, key="key")
    async def read(self, read: Read, ctx: EntityContext[Any]) -> Numbers:
        return Numbers(numbers=[*self.earlier.get(read.key, ()), *ctx.state.numbers])


def handler(event: type[Entry | Extra] = Entry, key: Any = "key", **options: Any) -> partial[object]:
    """Return a keyed `@on` method for `release`, which gives the method its name."""
    return partial(_method, on(event, key=key, **options))


def _method(decorator: Callable[[Any], object], name: str) -> object:
    async def method(self: Book, entry: Entry | Extra, ctx: EntityContext[Any]) -> None:
        numbers_in(ctx.state).append(entry.number)

    method.__name__ = name
    return decorator(method)


def release(base: type[Book] = Book, name: str = "Release", **members: Any) -> type[Agent]:
    """Return a subclass whose method `enter` handles `Entry`, unless `members` replaces it."""
    members = {"enter": handler(), **members}
    return type(
        name, (base,), members | {each: members[each](each) for each in members if type(members[each]) is partial}
    )


def versioned(version: int, **members: Any) -> type[Agent]:
    """Even versions store floats, and odd versions integers, so a missing or repeated conversion shows."""
    kinds: tuple[Any, Any] = Floats, Numbers

    def upgrade_state(self: Book, state: bytes, stored: int) -> Any:
        return kinds[version % 2](numbers=[int(each) for each in kinds[stored % 2].FromString(state).numbers])

    return release(state=kinds[version % 2], state_version=version, upgrade_state=upgrade_state, **members)


def _listed() -> Iterator[method_changes.Change]:
    yield from method_changes.listed(release, handler)
    first = release()
    noted = release(state=Noted)
    yield "Add a field", first, there_and_back(first, noted)
    steps = there_and_back(first, release(state=RenamedWithNumber))
    yield "Rename a field", first, (Refused(release(state=Renamed), "field(number="), *steps)
    steps = there_and_back(noted, release(retired_fields=("note",)))
    yield "Remove a field", noted, (Refused(first, "retired_fields"), *steps)
    steps = Refused(release(state=Floats), "state_version = 2"), FailsToStart(versioned(2)), Roll(versioned(2))
    steps += Refused(first, "state_version = 3"), Roll(versioned(3)), Roll(versioned(4))
    yield "Change a field's type or meaning", first, steps

    other = handler(key="other_key")
    steps = there_and_back(release(former_keys={Entry: "other_key"}), release(enter=other, former_keys={Entry: "key"}))
    yield "Change `key=`", first, (Refused(release(enter=other), "former_keys"), *steps)
    yield "Rename an entity's class", first, there_and_back(first, release(name="Ledger"))


def _unlisted() -> Iterator[tuple[str, tuple[Step, ...]]]:
    def computed(entry: Entry) -> str:
        return entry.other_key.lower()

    def refactored(entry: Entry) -> str:
        return f"{entry.key}"

    first = release()
    yield "Move the state to another package", there_and_back(first, release(state=Moved))
    yield "Find the same key with a function", there_and_back(first, release(enter=handler(key=refactored)))
    both = versioned(4, enter=handler(key=computed), former_keys={Entry: "key"})
    steps = Roll(both), Refused(versioned(5), "former_keys"), Roll(versioned(5, former_keys={Entry: computed}))
    yield "Skip versions and compute another key", steps


ROWS = (
    *(Row(change, "entity", first, steps) for change, first, steps in _listed()),
    Row(
        "Turn an agent or singleton into an entity",
        "singleton",
        release_of("singleton"),
        (Refused(release(Successor), "start_from"), Replace(release(Successor, start_from=AGENT))),
    ),
    *(Row(change, "entity", release(), steps, listed=False) for change, steps in _unlisted()),
    *(
        Row(change, "entity", first, steps, listed=False)
        for change, first, steps in method_changes.unlisted(release, handler)
    ),
)

"""One checkpointed agent, in the many forms in which people keep a state."""

import asyncio
import json
import pickle
from collections import deque
from dataclasses import dataclass
from functools import cached_property
from http import HTTPStatus

from agentbus import Context, Refused, on, on_start, rpc
from agentbus.storage import CheckpointedAgent

from .ledger import Add, Book, Entries, Look, Peek


class Writer:
    def __init__(self, items):
        self.items = items

    def write(self, text):
        self.items.append(text)


class Notes(CheckpointedAgent):
    """Refuses the text "bad" after writing it. Subclasses change how the state is kept."""

    singleton = True

    def __init__(self):
        self.items = []

    def snapshot(self):
        return json.dumps(self.read()).encode()

    def restore(self, state):
        self.items.extend(json.loads(state))

    def read(self):
        return list(self.items)

    def write(self, text):
        self.items.append(text)

    def entries(self):
        return Entries(texts=self.read(), letters=sum(map(len, self.read())))

    @rpc(Add, Entries)
    async def add(self, add: Add, ctx: Context) -> Entries:
        self.write(add.text)
        if add.text == "bad":
            raise Refused("no")
        return self.entries()

    @on(Book, durable="ledger")
    async def book(self, book: Book, ctx: Context) -> None:
        self.write(book.text)
        if book.text == "bad":
            raise ValueError("no")

    @rpc(Look, Entries)
    async def look(self, _: Look, ctx: Context) -> Entries:
        return self.entries()

    @rpc(Peek, Entries, read_only=True)
    async def peek(self, _: Peek, ctx: Context) -> Entries:
        return self.entries()


class WriterFromConstructor(Notes):
    def __init__(self):
        self.items = []
        self.writer = Writer(self.items)

    def write(self, text):
        self.writer.write(text)


class ReadThroughWriter(WriterFromConstructor):
    def read(self):
        return list(self.writer.items)


class RestoredThroughMethod(Notes):
    def __init__(self):
        self.items = []
        self.load = self.items.extend

    def restore(self, state):
        self.load(json.loads(state))


class WriterFromHook(Notes):
    def restore(self, state):
        self.items = deque(json.loads(state))

    def __init__(self):
        self.items = deque()

    @on_start
    async def connect(self, ctx):
        self.writer = Writer(self.items)

    def write(self, text):
        self.writer.write(text)


class MethodFromHook(Notes):
    def __init__(self):
        self.writer = Writer([])

    def restore(self, state):
        self.writer = Writer(json.loads(state))

    def read(self):
        return list(self.writer.items)

    @on_start
    async def connect(self, ctx):
        self.write = self.writer.write


class CachedSnapshot(Notes):
    def __init__(self):
        self.items = []
        self.cache = None

    def snapshot(self):
        if self.cache is None:
            self.cache = super().snapshot()
        return self.cache

    def write(self, text):
        self.items.append(text)
        if text != "bad":
            self.cache = None


class BackReference(Notes):
    class View:
        def __init__(self, agent):
            self.agent = agent

    def __init__(self):
        self.items = []
        self.view = self.View(self)

    def restore(self, state):
        self.view.restored = True
        self.items = json.loads(state)

    def read(self):
        return list(self.view.agent.items)


class LateAttribute(Notes):
    def snapshot(self):
        return json.dumps([self.items, getattr(self, "alert", None)]).encode()

    def restore(self, state):
        self.items, alert = json.loads(state)
        if alert:
            self.alert = alert

    def read(self):
        return self.items + getattr(self, "alert", [])

    def write(self, text):
        if text == "bad":
            self.alert = [text]
        else:
            self.items.append(text)


class KeepsMessages(Notes):
    def restore(self, state):
        self.items = [Add(text=text) for text in json.loads(state)]

    def read(self):
        return [each.text for each in self.items]

    @rpc(Add, Entries)
    async def add(self, add: Add, ctx: Context) -> Entries:
        items = self.items
        items.append(add)
        first = items[0]
        if add.text == "bad":
            raise Refused(first.text)
        return self.entries()


class InnerList(Notes):
    def __init__(self):
        self.pages = {"first": []}

    def restore(self, state):
        self.pages = {"first": json.loads(state)}

    def read(self):
        return list(self.pages["first"])

    @on_start
    async def connect(self, ctx):
        self.write = Writer(self.pages["first"]).write


class ObjectFromHook(MethodFromHook):
    @on_start
    async def connect(self, ctx):
        self.writer.names = {"ok": "ok", "bad": "bad"}

    def write(self, text):
        self.writer.write(self.writer.names.get(text, text))


class NumberFromHook(MethodFromHook):
    @on_start
    async def connect(self, ctx):
        self.writer.width = 5

    def write(self, text):
        self.writer.write(text[: self.writer.width])


class LockAndEnumFromHook(MethodFromHook):
    @on_start
    async def connect(self, ctx):
        self.writer.lock = asyncio.Lock()
        self.writer.status = HTTPStatus.OK

    def write(self, text):
        assert (self.writer.lock.locked(), self.writer.status) == (False, 200)
        self.writer.write(text)


@dataclass(frozen=True)
class Frozen:
    items: list[str]


class FrozenFromHook(Notes):
    def __init__(self):
        self.frozen = Frozen([])

    def restore(self, state):
        self.frozen = Frozen(json.loads(state))

    def read(self):
        return list(self.frozen.items)

    @on_start
    async def connect(self, ctx):
        self.writer = Writer(self.frozen)

    def write(self, text):
        self.writer.items.items.append(text)


class RepeatedField(Notes):
    def __init__(self):
        self.message = Entries()
        self.write = Writer(self.message.texts).write

    def restore(self, state):
        self.message.texts.extend(json.loads(state))

    def read(self):
        return list(self.message.texts)


class SeenFromHook(Notes):
    @on_start
    async def derive(self, ctx):
        self.seen = set(self.items)

    def write(self, text):
        if text != "bad" or text not in self.seen:
            self.seen.add(text)
            self.items.append(text)


class UpdatedVars(Notes):
    def __init__(self):
        self.count = 0

    def snapshot(self):
        return pickle.dumps(vars(self))

    def restore(self, state):
        vars(self).update(pickle.loads(state))

    def read(self):
        return ["ok"] * self.count + getattr(self, "refused", [])

    def write(self, text):
        self.count += 1
        if text == "bad":
            self.refused = [text]


class AssignedVars(UpdatedVars):
    def restore(self, state):
        self.__dict__ = pickle.loads(state)


class CachedProperty(Notes):
    @cached_property
    def copied(self):
        return list(self.items)

    def restore(self, state):
        self.items = json.loads(state)
        vars(self).pop("copied", None)

    def read(self):
        return self.copied

    def write(self, text):
        self.items.append(text)
        vars(self).pop("copied", None)
        assert self.copied[-1] == text


class LazyCache(Notes):
    def __init__(self):
        self.items, self.cache = [], None

    def snapshot(self):
        return json.dumps(self.items).encode()

    def restore(self, state):
        self.items, self.cache = json.loads(state), None

    def read(self):
        if self.cache is None:
            self.cache = list(self.items)
        return self.cache

    def write(self, text):
        self.items.append(text)
        self.cache = None


class DirtyFlag(Notes):
    def __init__(self):
        self.items, self.cache, self.is_dirty = [], b"", True

    def snapshot(self):
        if self.is_dirty:
            self.cache, self.is_dirty = super().snapshot(), False
        return self.cache

    def write(self, text):
        self.items.append(text)
        self.is_dirty = True


IN_PLACE = [
    WriterFromConstructor,
    ReadThroughWriter,
    RestoredThroughMethod,
    WriterFromHook,
    MethodFromHook,
    CachedSnapshot,
    BackReference,
    LateAttribute,
    KeepsMessages,
    NumberFromHook,
    LockAndEnumFromHook,
    FrozenFromHook,
    UpdatedVars,
    AssignedVars,
    CachedProperty,
    LazyCache,
    DirtyFlag,
]
RESTARTED = [InnerList, ObjectFromHook, RepeatedField, SeenFromHook]

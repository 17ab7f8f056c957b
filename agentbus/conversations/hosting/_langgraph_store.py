# pyright: reportPrivateUsage=false
"""The long-term memory of a graph that has no store of its own. All sessions and processes of the agent share it.

Each item is one key, whose tokens are hashes of its namespace, so that a search reads only the items under its prefix.
One more key holds the total size, and changes in the same atomic write as an item. LangGraph's own store in memory
evaluates the filters.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256

from langgraph.store.base import BaseStore, GetOp, Item, Op, PutOp, Result, SearchOp
from langgraph.store.memory import InMemoryStore

from ..._lowlevel.storage import entries_confirmed, read_confirmed
from ...errors import ConfigurationError, Conflict, StorageFull
from ...storage import Bucket, Delete, Put
from ..sessions._model import FORGOTTEN_S
from ..sessions._open_and_list import _opened
from ..tools._result_formatting import whole_text_of
from ._turn import HostedTurn

OVERHEAD = 128
"""The bytes that an item counts as in addition to its key and its value."""


class SharedStore(BaseStore):
    """A LangGraph store in the realm's storage, for the duration of one turn."""

    def __init__(self, turn: HostedTurn) -> None:
        self._turn = turn
        self._prefix = f"{turn.ctx.me}.store"

    def batch(self, ops: Iterable[Op]) -> list[Result]:
        if self._turn._in_loop():
            raise ConfigurationError(
                "an async node calls a blocking method of the store. Write `await store.aget(...)`, "
                "`await store.aput(...)` or `await store.asearch(...)`"
            )
        return self._turn._submit(partial(self._run, list(ops))).result()

    async def abatch(self, ops: Iterable[Op]) -> list[Result]:
        return await asyncio.wrap_future(self._turn._submit(partial(self._run, list(ops))))

    async def _run(self, ops: list[Op]) -> list[Result]:
        bucket = await _opened(self._turn.ctx)
        return [await (self._put(bucket, op) if isinstance(op, PutOp) else self._read(bucket, op)) for op in ops]

    async def _read(self, bucket: Bucket, op: Op) -> Result:
        if isinstance(op, GetOp):
            _, value = await read_confirmed(bucket, self._key(op.namespace, op.key))
            return None if value is None else Item(**json.loads(value))
        prefix = op.namespace_prefix if isinstance(op, SearchOp) else ()
        memory = InMemoryStore()
        entries = await entries_confirmed(bucket, ".".join([self._prefix, *map(_token, prefix), ">"]))
        for item in sorted((Item(**json.loads(each.value)) for each in entries), key=lambda each: each.created_at):
            memory._data[item.namespace][item.key] = item
        return memory.batch([op])[0]

    async def _put(self, bucket: Bucket, op: PutOp) -> None:
        key, counter, limit = self._key(op.namespace, op.key), f"{self._prefix}-size", self._turn._store_limit
        while True:
            revision, total = await read_confirmed(bucket, counter)
            _, old = await read_confirmed(bucket, key)
            now = datetime.fromtimestamp(self._turn.ctx.clock(), UTC).isoformat()
            item = {"namespace": op.namespace, "key": op.key, "value": op.value, "updated_at": now}
            new = whole_text_of(item | {"created_at": json.loads(old)["created_at"] if old else now}).encode()
            growth = (0 if op.value is None else len(new) + OVERHEAD) - (len(old) + OVERHEAD if old else 0)
            if growth > 0 and int(total or 0) + growth > limit:
                raise StorageFull(
                    f"the store of agent {self._turn.ctx.me!r} would exceed its limit of {limit} bytes. Delete items, "
                    "raise Hosted.store_limit, or compile the graph with a store of its own"
                )
            change = Delete(key, ttl_s=FORGOTTEN_S) if op.value is None else Put(key, new)
            try:
                await bucket.commit([change, Put(counter, b"%d" % (int(total or 0) + growth), revision)])
            except Conflict:  # another turn has written meanwhile
                continue
            return

    def _key(self, namespace: tuple[str, ...], key: str) -> str:
        return ".".join([self._prefix, *map(_token, namespace), f"item-{_token(key)}"])


def _token(text: str) -> str:
    return sha256(str(text).encode("utf-8", "surrogatepass")).hexdigest()[:24]

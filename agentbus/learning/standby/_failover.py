"""Elect one active coordinator for a federation, and store its rounds so that a standby can take over."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from types import TracebackType
from typing import TYPE_CHECKING, Self

from ..._concurrency._retry import retry
from ..._concurrency._tasks import cancel_and_wait, spawn
from ..._lowlevel.storage import LeaderElection, OutcomeUnknown, check_writable, is_renewed, open_election_bucket
from ..._support._subjects import check_name
from ...errors import AgentBusError, Busy, ConfigurationError, Conflict, ContentNotFound, NotConnected, Unauthorized
from ...storage import Bucket
from .._weight_serialization import Weights, pack
from ..privacy._epsilon_accounting import Account, latest
from ._codec import encode
from ._large_weight_store import LargeWeightStore
from ._model import Record, Relation, Saved, record_of, saved_of
from ._run_store import RETRY_S, RunStore

if TYPE_CHECKING:
    from ...runtime._node import Node

HEAD_BYTES = 16 << 10
"""The bytes of a record that are reserved for everything except the arrays."""
RENEWALS = 3
"""A coordinator that misses this many renewals of its lease is listed as interrupted."""
_numbers = count(1)


class CoordinatorFailover:
    """Lets a standby coordinator continue a run when the active coordinator dies.

    A lease selects the active coordinator, which saves every round. A successor first rewrites the newest record, so
    that later writes of a paused predecessor fail with `Conflict`.

    Use an instance with ``async with``. It may be entered several times, and remembers the runs that it has seen, so
    that the second run of one coordinator matches the second run of the others.

    Args:
        node: the coordinator's node, which must be running when the block is entered. In a realm with identities, it
            must be enrolled for an agent with the federation's name.
        name: the federation's name.

    Attributes:
        record: the record that `take` has found or claimed.
    """

    def __init__(self, node: Node, name: str) -> None:
        self._node = node
        self._name = check_name(name, "federation")
        self._me = f"{node.name}/{next(_numbers)}"
        self._seen: int | None = None  # the last run that is over for this coordinator
        self._run = 0
        self._turn: LeaderElection | None = None
        self._next: Saved | None = None
        self._saving: asyncio.Task[None] | None = None
        self._relate: Callable[[Record], Relation] = lambda _: Relation.SAME
        self._check: Callable[[Record], None] = lambda _: None
        self.record = Record()

    def again(self) -> CoordinatorFailover:
        """Return a new instance for the next run. This instance may still be in use."""
        post = CoordinatorFailover(self._node, self._name)
        post._seen = self._seen
        return post

    async def __aenter__(self) -> Self:
        """Open the storage as soon as the broker is reachable. Raises `StorageFailed`."""
        node, under = self._node, f"{self._name}.learning"
        self._bucket = await self._opened()
        self._records = RunStore(self._bucket, under, node.log)
        self._accounts = RunStore(self._bucket, f"{under}.account", node.log)
        self._frozen = RunStore(self._bucket, f"{under}.frozen", node.log)
        self._large = LargeWeightStore(node, self._bucket, f"{under}.waits", self._me)
        self._lease = f"{under}.lease"
        return self

    async def _opened(self) -> Bucket:
        return await retry(lambda: open_election_bucket(self._node), NotConnected, RETRY_S)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Release the lease. If the block raised no error, first wait for a background `save`, which may raise."""
        try:
            if kind in (None, GeneratorExit) and self._saving is not None:  # GeneratorExit: the loop was left
                await self._saving
        finally:
            await self._leave()

    async def _leave(self) -> None:
        saving, turn = self._saving, self._turn
        self._saving = self._turn = self._next = None
        try:
            await cancel_and_wait(saving)
        finally:
            if turn is not None:
                await turn.end()
            await self._large.end()

    # -- beginning -------------------------------------------------------------------------------------------------

    async def take(
        self, relate: Callable[[Record], Relation] | None = None, check: Callable[[Record], None] | None = None
    ) -> Saved | None:
        """Wait while another coordinator is active. Call this method again after a `Conflict`.

        Args:
            relate: is called with each record before the record is used or claimed, and may raise an error. For a
                record of a later call, `take` returns the weights without waiting.
            check: is called with the newest record while another coordinator is at work, and may raise an error.

        Returns:
            None if a new run must start. Otherwise the saved state, after whose round the run continues. If that state
            is `finished`, another coordinator has completed the run.

        Raises:
            Unauthorized: the node may not write this federation's saved run.
            ContentNotFound: the weights are on a machine that is offline.
            StorageFull, CheckpointInvalid.
        """
        self._relate, self._check = relate or self._relate, check or self._check
        await self._leave()
        await self._check_permission()
        records = await self._records.read()
        if self._seen is None:
            newest = records[-1] if records else Record(finished=True)
            self._seen = newest.run if newest.finished else newest.run - 1
        ended = self._ended(records)
        if ended is None:
            self._turn = LeaderElection(self._node, self._bucket, self._lease, self._me)
            ended = await self._turn.stand_by(self._look) or await self._claim(self._turn.token)
        self.record = ended
        try:
            found = await self._restored(ended)
        except Conflict:  # Another standby was faster.
            return await self.take()
        if self._relate(self.record) is Relation.LATER:
            await self._leave()
        elif found is not None and found.finished:
            self._seen = ended.run
            await self._leave()
        await self._large.end()
        return found

    async def _check_permission(self) -> None:
        try:
            await self._records.patiently(lambda: check_writable(self._bucket, self._lease), writes=True)
        except Unauthorized as error:
            raise Unauthorized(
                f"node {self._node.name!r} may not coordinate the federation {self._name!r}: enroll it for an agent of"
                f" that name, by `agentbus identity enroll ... --agent {self._name}`. Repeat the node's earlier "
                "options to keep its rights"
            ) from error

    def _ended(self, records: list[Record]) -> Record | None:
        """Return the first run that has ended since this coordinator started, or that belongs to a later call."""
        for record in records:
            if record.run > (self._seen or 0):
                relation = self._relate(record)
                if relation is Relation.LATER or (relation is Relation.SAME and record.finished):
                    return record
        return None

    async def _current(self) -> list[Record]:
        """Read the records. An unfinished run needs no confirmed read, because its claim fails if the read is stale."""
        records = await self._records.read(confirmed=False)
        if not records or records[-1].finished or self._ended(records) is not None:
            return await self._records.read()
        return records

    async def _look(self) -> Record | None:
        records = await self._current()
        ended = self._ended(records)
        if records:
            if ended is None and self._turn is not None and self._turn.contested:
                self._check(records[-1])
            self._large.ahead(ended or records[-1])
        return ended

    async def _claim(self, token: int) -> Record:
        """Fence off former coordinators. Return their last record, or the record of a new run."""
        while True:
            records = await self._current()
            if (ended := self._ended(records)) is not None:
                return ended
            newest = records[-1] if records else Record(finished=True)
            mine = replace(Record(run=newest.run + 1) if newest.finished else newest, token=token)
            try:
                await self._large.drop(await self._records.write(mine))
            except Conflict:  # The former coordinator has just saved another round.
                continue
            self._run = mine.run
            return mine

    async def _restored(self, record: Record) -> Saved | None:
        if (not record.number and not record.forms) or self._relate(record) is Relation.UNRELATED:
            return None
        try:
            data = await self._records.patiently(lambda: self._large.get(record))
        except ContentNotFound as error:
            record = self.record = await self._go_back(record, error)
            data = await self._large.get(record)
        if not record.finished and self._relate(record) is not Relation.LATER:
            await self._large.keep(record)
        return saved_of(record, data)

    async def _go_back(self, record: Record, error: ContentNotFound) -> Record:
        """Fall back to an earlier round in the local store, because the newest weights were lost with their machine."""
        copy, turn = self._large.copy, self._turn
        if turn is None or (copy.run, copy.training) != (record.run, record.training):
            error.add_note(
                f"It has the weights of the federation {self._name!r} after round {record.number}. Start a node on the"
                " machine that has saved them."
            )
            raise error
        mine = replace(copy, token=await turn.held())
        await self._records.write(mine)
        self._run = mine.run
        return mine

    async def reopen(self) -> None:
        """Wait for the lease and claim `record` as unfinished, so that its lost weights can be replaced.

        Raises:
            Conflict: another coordinator has changed the record meanwhile.
        """
        self._turn = self._turn or LeaderElection(self._node, self._bucket, self._lease, self._me)
        await self._records.write(replace(self.record, token=await self._turn.held(), finished=False))
        self._run = self.record.run

    async def give_up(self) -> Record | None:
        """Erase the saved run, and return its last record with the complete account. None means that there was no run.

        Raises:
            Busy: a coordinator is at work.
            Unauthorized: as for `take`.
        """
        await self._leave()
        await self._check_permission()
        turn = self._turn = LeaderElection(self._node, self._bucket, self._lease, self._me)
        if (holder := await turn.unless_held()) is not None:
            raise Busy(
                f"The run of the federation {self._name!r} cannot be given up, because a coordinator on the node "
                f"{holder.node!r} is at work. Stop that coordinator and its stand-bys first."
            )
        found = await self.newest()
        if found is not None:
            # The blank record takes the same slot, so that a coordinator that was only paused cannot write again.
            await self._large.drop(await self._records.write(Record(run=found.run, token=turn.token)))
            for records in (self._accounts, self._frozen):
                if await records.read():
                    await self._large.drop(await records.write(Record(run=1, token=turn.token)))
        await self._leave()
        return found

    async def newest(self) -> Record | None:
        """Return the newest record with the complete account, or None if no run is saved."""
        records = await self._records.read()
        if not records or not (records[-1].number or records[-1].identity):
            return None
        record = records[-1]
        return replace(record, account=record.account and await self.account(record.account, confirmed=True))

    async def is_held(self) -> bool:
        """Return whether a coordinator is at work. A living coordinator renews its lease every second."""
        return await is_renewed(self._bucket, self._lease, renewals=RENEWALS)

    # -- the privacy account and the frozen arrays -----------------------------------------------------------------

    async def account(self, known: Account, *, confirmed: bool = False) -> Account:
        """Return the stored account of the same training, if it is more complete than `known`.

        The active coordinator reads without confirmation by default, because `save_account` fails after a stale read.
        """
        records = await self._accounts.read(confirmed=confirmed or self._turn is None)
        return latest(known.training, [known, *(record.account for record in records)])

    async def save_account(self, account: Account) -> None:
        """Store the account. Raises `Conflict` if another coordinator has written it since `account` has read it."""
        assert self._turn is not None
        await self._accounts.write(Record(run=1, token=self._turn.token, account=account))

    async def frozen(self) -> Weights:
        """Return the stored frozen arrays. Raises `ContentNotFound` if they are on a machine that is not there."""
        for record in await self._frozen.read():
            return saved_of(record, await self._large.get(record)).weights
        return []

    async def save_frozen(self, arrays: Weights) -> None:
        """Store the frozen arrays, which the records of the rounds leave out. Raises as `save`."""
        assert self._turn is not None
        saved = Saved(0, arrays)
        data, content = (pack(arrays), "") if self._fits(saved) else (b"", await self._large.put(saved))
        await self._frozen.read()
        record = record_of(saved, run=1, token=self._turn.token, data=data, content=content)
        await self._large.drop(await self._frozen.write(record))

    # -- working ---------------------------------------------------------------------------------------------------

    async def save(self, saved: Saved) -> None:
        """Store the state that the next coordinator needs.

        Large weights are written in the background while the next rounds run, so do not change the arrays. An error of
        a background write is raised by the next call.

        Raises:
            Conflict: another coordinator has taken over. `take` waits for it.
            StorageFull, ContentStoreFull: the storage is full.
        """
        if self._turn is None:
            raise ConfigurationError("save: call take() first; only the coordinator at work may save")
        if self._saving is None and self._fits(saved):
            await self._write(saved, data=pack(saved.arrays))
            return
        if self._saving is not None and self._saving.done():
            self._saving.result()
        self._next = saved
        if self._saving is None or self._saving.done():
            self._saving = spawn(self._save_next(), f"{self._name}: save weights", expected=AgentBusError)

    def _fits(self, saved: Saved) -> bool:
        """Whether the numbers fit into the record itself."""
        room = self._bucket.max_value - HEAD_BYTES - sum(each.nbytes for each in saved.arrays)
        if 0 <= room < self._bucket.max_value // 2:  # only then can a long identity matter
            room -= len(encode(record_of(saved, run=0, token=0)))
        return room >= 0

    async def flush(self) -> None:
        """Wait until the last call of `save` has been written. Raises as `save`."""
        if self._saving is not None:
            await self._saving

    async def finish(self, saved: Saved) -> None:
        """Save the final weights, which also ends the run for all standby coordinators. Raises as `save`."""
        await self.save(replace(saved, finished=True))
        large = self._saving
        if large is not None:
            await large
        self._seen = self._run
        await self._leave()
        if large is not None:
            await self._large.handed_over()

    async def _save_next(self) -> None:
        while (saved := self._next) is not None:
            self._next = None
            content = await self._large.put(saved)
            try:
                await self._write(saved, content=content)
            except Conflict as error:
                if not isinstance(error.__cause__, OutcomeUnknown):  # Otherwise the successor may need these weights.
                    await self._large.drop(content)
                raise

    async def _write(self, saved: Saved, *, data: bytes = b"", content: str = "") -> None:
        assert self._turn is not None
        record = record_of(saved, run=self._run, token=self._turn.token, data=data, content=content)
        await self._large.drop(await self._records.write(record))

"""The lease that decides which node runs a singleton. It is the key ``NAME.lease`` in the bucket ``checkpoints``.

A checkpointed agent that is no singleton has a lease too. That lease is beside its state, so each site has its own.

A standby takes the lease when it is released, when it is stale, or when the broker reports that the holder's node has
no connection. Membership does not end the lease, because a holder that membership has lost may still be working.

A holder may therefore start a handler only if it is connected, and has renewed the lease since it last connected.

The holder renews the lease every second. If it cannot do so for 12 s, for example during a broker outage, it stops the
agent until a node acquires the lease again. Until then, a holder whose server is cut off from its cluster, or that has
not noticed a lost connection, continues all of its work. A handler whose process was paused can also continue for a
moment. If one of several workers with the same identity is killed, the takeover waits for that worker's replacement, or
for 12 s.

A start hook may block the event loop, so that the lease is not renewed and the broker closes the connection. An agent
with its own hooks therefore takes a lease that is longer by `Supervision.start_s`, and shortens it after the start.

While a standby exists, a request with ``to=`` is sent again to the next holder, but only if no handler has started for
the request. ``agentbus ps`` and the dashboard show the holder as ``running``, and the other nodes as ``standby``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context as Variables
from functools import partial
from typing import Any

from ..._concurrency._tasks import cancel, spawn
from ..._support._storage_defaults import STORAGE_S
from ...agents._agent import Agent, has_transactions, is_singleton
from ...agents._handler_context import Context, bus_of, host_of
from ...agents._instance_behaviors import definition_of
from ...errors import Closed, ConfigurationError, Conflict
from ...messaging._sites._site_placement import site_of
from .._key_value_bucket import Bucket
from .._revisions import NEVER_RESTORED, has_offsets
from .._store_access import check_writable, get_confirmed, stream_of
from .._store_interface import Entry
from ..checkpoints._checkpointed_agent import CheckpointedAgent, open_checkpoint_bucket
from ._codec import decode
from ._leader_election import CONFIG, POLL_S, LeaderElection, bucket_needed_by, open_election_bucket
from ._model import Holder

QUICK_POLL_S = 0.01
"""Seconds between two checks while a start or a handler waits for the lease."""
MAX_START_S = 3600.0
"""The longest extension of a lease, in seconds."""


class SingletonLease:
    """One candidate's view of the lease of a singleton.

    Args:
        ctx: a context of the agent.
        agent: the agent.
        connections: returns how many times the node has connected to the broker.
        ended: called with the reason, possibly several times, when this node may no longer run the agent.
        start_s: the time limit of the agent's start.

    Attributes:
        eligible: whether `acquire` may take the lease.
        patience_s: how long `acquire` leaves a free lease to the other candidates.
    """

    def __init__(
        self, ctx: Context, agent: Agent, connections: Callable[[], int], ended: Callable[[str], None], start_s: float
    ) -> None:
        self._ctx = ctx
        self._bus = bus_of(ctx)
        self._agent = agent
        self._connections = connections
        self._ended = ended
        self._connection = connections(), self._bus.loop.time()  # the current connection, and when it was noticed
        self._election: LeaderElection | None = None
        self._bucket: Bucket | None = None
        self._closed = False
        self._tasks: list[asyncio.Task[None]] = []
        self._replaced_token: int | None = None
        self._offsets = NEVER_RESTORED  # those that the revisions of the bucket do not include
        self._start_s = min(start_s, MAX_START_S)
        self._may_block = _has_own_start_hooks(agent)
        self.eligible = True
        self.patience_s = 0.0

    async def open(self) -> bool:
        """Try once to take the lease, and return whether this node holds it.

        Raises:
            StorageFailed: the server has no JetStream, or does not answer.
            Unauthorized: the realm does not let the agent write to the bucket.
            ConfigurationError: the agent's checkpoints are at another site.
        """
        ctx, bus, key = self._ctx, self._bus, f"{self._ctx.me}.lease"
        agent, site = self._agent, site_of(bus.transport)
        if isinstance(agent, CheckpointedAgent) and not is_singleton(agent):
            bucket = await open_checkpoint_bucket(agent, bus)
            await check_writable(bucket, key)
        else:
            with bucket_needed_by(f"agent {ctx.me!r} is a singleton, which"):
                bucket = await open_election_bucket(ctx)
                await check_writable(bucket, key)
                if site and has_transactions(agent):
                    await _check_site(bucket, ctx.me, site)
        self._bucket = bucket
        if self._closed:  # Nobody would end the tasks that start below.
            raise Closed(f"agent {ctx.me!r} was stopped before it had started")
        # A holder supersedes an earlier holder of the same name, which must only be an earlier run of this node.
        me = Holder(name=f"{bus.name}/{ctx.me}", epoch=bus.epoch, node=bus.name)
        election = self._election = LeaderElection(ctx, bucket, key, me, ended_by="broker", on_lost=self._lost)
        self._watch(election)
        lease = election.leadership
        election.extend(self._start_s if self._may_block else 0.0)
        lease.want()
        until_s = bus.loop.time() + STORAGE_S
        while not self.confirmed and self.eligible and bus.loop.time() < until_s:
            if lease.holder is not None and lease.holder != me and not me.supersedes(lease.holder):
                break
            await asyncio.sleep(QUICK_POLL_S)
        return self.confirmed

    def _watch(self, election: LeaderElection) -> None:
        """Start the tasks that watch the lease, unless they run. The death of such a task ends the holder's term."""
        if self._tasks and not any(task.done() for task in self._tasks):
            return
        cancel(*self._tasks)
        host = host_of(self._ctx)
        watch: Coroutine[Any, Any, None] = election.watch(partial(self._changed, election))
        self._tasks = [
            spawn(work, f"{host.name}: watch the lease", context=Variables(), on_failure=host.task_failed)
            for work in (watch, self._check_expiry())
        ]

    @property
    def bucket(self) -> Bucket:
        """The bucket of the lease, after `open`."""
        assert self._bucket is not None
        return self._bucket

    @property
    def token(self) -> int | None:
        """The revision that has acquired the lease, or None if the lease is not held or may have been taken over."""
        if (
            self._election is None
            or not (lease := self._election.leadership).sure
            or lease.token == self._replaced_token
        ):
            return None
        return lease.token

    async def load_offsets(self) -> None:
        """Prepare `fencing_token_of` for a new term. Raises `StorageFailed`."""
        if not has_offsets(self.bucket.name.removeprefix(f"{self._bus.subjects.realm}_")):
            self._offsets = await stream_of(self.bucket).read_offsets()

    def fencing_token_of(self, token: int) -> int:
        """Return the number that the agent gets for a `token`. It also exceeds the numbers that a restore has lost."""
        return self._offsets.of(token)

    @property
    def confirmed(self) -> bool:
        """Whether a handler may start now."""
        now, (connection, connected_s) = self._bus.loop.time(), self._connection
        if connection != self._connections():
            connection, connected_s = self._connection = self._connections(), now
        if self._election is None or not self._bus.transport.connected:
            return False
        # This runs before every handler, so it asks the machine directly. `Lease.sure` costs a system call.
        machine = self._election.leadership._machine  # pyright: ignore[reportPrivateUsage]
        return machine.token != self._replaced_token and machine.sure(max(now, connected_s + CONFIG.stale_s - 1e-6))

    async def wait_until_confirmed(self) -> None:
        """Wait until a handler may start."""
        while not self.confirmed:  # noqa: ASYNC110 - the lease reports no renewals
            await asyncio.sleep(QUICK_POLL_S)

    async def acquire(self) -> None:
        """Wait until this node is eligible and holds the lease."""
        if self._election is None:
            raise Closed("the lease is not open")
        election, wanted = self._election, None
        election.extend(self._start_s if self._may_block or election.expects_blocking else 0.0)
        self._watch(election)
        while not (self.eligible and self.confirmed):
            if wanted != (self.eligible, self.patience_s):
                wanted = self.eligible, self.patience_s
                election.leadership.want(patience_s=self.patience_s) if self.eligible else election.leadership.leave()
            await election.elected(POLL_S, again=True)
            self._watch(election)

    async def started(self) -> None:
        """Shorten the lease after the start hooks, and wait for a renewal if they have blocked the event loop."""
        if (election := self._election) is None:
            return
        election.extend(0.0)
        token, until_s = election.leadership.token, self._bus.loop.time() + CONFIG.stale_s
        while not self.confirmed and token is not None and election.leadership.token == token:
            if self._bus.loop.time() >= until_s:
                break
            await asyncio.sleep(QUICK_POLL_S)
        # Candidates that lose the lease during each start would otherwise take it from one another forever.
        election.expects_blocking = not self.confirmed

    async def release(self) -> None:
        """Release the lease, so that a standby can take it at once."""
        if self._election is not None:
            await self._election.leadership.withdraw()

    async def close(self) -> None:
        """Release the lease, and stop all tasks."""
        await self.release()
        self.abort()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def abort(self) -> None:
        """Stop all tasks without releasing the lease."""
        self._closed = True
        opened, self._election = self._election, None
        if opened is not None and (task := opened.leadership.end()) is not None:
            self._tasks.append(task)
        cancel(*self._tasks)

    async def _check_expiry(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            if not self.confirmed and self.token is None:
                self._ended(f"the lease was not renewed for {CONFIG.stale_s:g} s")

    async def _changed(self, election: LeaderElection, change: Entry) -> None:
        """React to a takeover at once, instead of at the next renewal."""
        token = election.leadership.token
        if change.deleted or token is None or change.revision <= token:
            return
        if (holder := decode(change.value).holder) != election.me:
            self._replaced_token = token
            self._lost(change.key, f"{holder} has it")

    def _lost(self, _key: str, why: str) -> None:
        self._ended(f"the lease is lost, because {why}")


def _has_own_start_hooks(agent: Agent) -> bool:
    definition = definition_of(agent)
    hooks = [*definition.behaviors.start, *(each for each in definition.behaviors.lifespans if not each.beside)]
    modules = [getattr(getattr(definition, each.name), "__module__", "") for each in hooks]
    return any(not str(module).startswith("agentbus.") for module in modules)


async def _check_site(bucket: Bucket, name: str, site: str) -> None:
    """Record the site of an agent's checkpoints. A holder at another site would start without them."""
    key = f"{name}.site"
    with suppress(Conflict):
        await bucket.create(key, site.encode())
    entry = await get_confirmed(bucket, key)
    if entry is not None and entry.value != site.encode():
        raise ConfigurationError(
            f"the state of the singleton {name!r} is at the site {entry.value.decode(errors='replace')!r}, but "
            f"this node is at {site!r}. Run all copies at one site, or give this agent another name."
        )

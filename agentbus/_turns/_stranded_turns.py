"""Finds out whether a release has renamed or removed the durable method of a waiting turn, or one of its signals.

During a rollout, another process may still have the method. A process that lacks it therefore stores a *probe*, which
is a `WaitingTurn` without an id. Every process that has the method deletes the probe, even if all its slots are busy.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..agents._behavior_specs import RpcSpec
from ..agents._handler_context import Context, host_of
from ..errors import CheckpointInvalid, HandlerFailed
from ..storage._bucket_reserve import using_reserve
from ..storage._key_value_bucket import Bucket
from ._codec import WaitingTurn
from ._end_notices import end_notice_step
from ._journal_writer import TurnJournal
from ._parked_turns import STRANDED_S, read_wait, wait_key

PROBE_S = 7 * 86400
"""The TTL of a probe, which nobody deletes if its method never returns."""


def durable_spec(ctx: Context, behavior: str) -> RpcSpec | None:
    """Return this release's durable method with a name, if there is one."""
    return next((spec for spec in host_of(ctx).behaviors.rpc if spec.durable and spec.name == behavior), None)


async def is_method_gone(ctx: Context, bucket: Bucket, behavior: str) -> bool:
    """Return whether no copy of this agent has answered a method's probe in time. The first call stores the probe."""
    return durable_spec(ctx, behavior) is None and await is_probe_unanswered(ctx, bucket, behavior)


async def is_probe_unanswered(ctx: Context, bucket: Bucket, behavior: str, signals: Sequence[str] = ()) -> bool:
    """Return whether no copy has a method with these signal types. The first call stores the probe."""
    name = " ".join((f"agentbus: probe for {behavior}", *signals))
    if (probe := await read_wait(bucket, ctx.me, name)) is not None:
        return ctx.clock() >= probe.probed_s + STRANDED_S
    probe = WaitingTurn(behavior=behavior, probed_s=ctx.clock(), signals=signals)
    with using_reserve():  # A full bucket gets room when turns end.
        await bucket.put(wait_key(ctx.me, name), probe.SerializeToString(), ttl_s=PROBE_S)
    return False


async def can_await_rollback(journal: TurnJournal) -> bool:
    """Return whether a turn is unfinished, and has neither a session nor an approval that it could block."""
    try:
        replay = await journal.read()
    except CheckpointInvalid:  # It is damaged.
        return False
    return replay.ended is None and not replay.sessions and not replay.has_finished(end_notice_step(replay.event))


def stranded(agent: str, behavior: str) -> HandlerFailed:
    """Return the error of a turn whose method is gone."""
    return HandlerFailed(
        f"no running copy of agent {agent!r} has the durable method {behavior!r}, which began this turn. Keep a "
        "durable method until its turns have ended.",
        error_type="Lost",
    )

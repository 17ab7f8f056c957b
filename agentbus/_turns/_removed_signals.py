"""Stops the turns that wait for a signal which their method no longer declares.

Such a signal may have no consumer, so nothing would wake its turn. Once no copy declares the type, we wake the turn,
and its replay stops it like any other turn whose code has changed.
"""

from __future__ import annotations

from google.protobuf.message import Message

from ..agents._behavior_specs import RpcSpec
from ..agents._handler_context import Context, bus_of
from ..agents._repetition._stop_errors import cannot_repeat
from ..errors import CheckpointInvalid
from ..messaging._encoding._serialization import full_name
from ._codec import WaitingTurn
from ._journal_store import JournalStore
from ._parked_turns import wake_turn
from ._signal_mailbox import RECEIVE, is_receiving
from ._stranded_turns import is_probe_unanswered
from ._turn_facts import TurnFacts


async def wake_if_signal_is_gone(ctx: Context, wait: WaitingTurn, spec: RpcSpec) -> bool:
    """Return False while another copy may declare the signals of a waiting turn. Raises the errors of the storage."""
    declared = set(map(full_name, spec.signals))
    if not (removed := [name for name in wait.signals if name not in declared]):
        return True
    journals = bus_of(ctx).shared(JournalStore)
    if not await is_probe_unanswered(ctx, await journals.bucket(), wait.behavior, removed):
        return False
    try:
        replay = await (await journals.journal(ctx.me, wait.id)).read()
    except CheckpointInvalid:  # The turn reports the damage when it wakes.
        return True
    if any(is_receiving(replay, name) for name in removed):
        await wake_turn(ctx, wait.id)
    return True


def check_not_removed(facts: TurnFacts, kind: type[Message]) -> None:
    """Stop a turn that receives an undeclared type, if an earlier release has declared that type."""
    if hasattr(kind, "DESCRIPTOR") and facts.replay.calls.get(RECEIVE + full_name(kind)):
        raise facts.stop(
            cannot_repeat(
                f"the turn receives the signal {full_name(kind)}, which its method no longer declares. Keep a type in "
                "signals= until the turns that receive it have ended."
            )
        )

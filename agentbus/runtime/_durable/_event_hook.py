"""Runs the `@on_final_failure` hook of a durable event outside an entity."""

from __future__ import annotations

from ...agents._agent_and_node_views import AgentView
from ...agents._behavior_specs import OnSpec
from ...agents._handler_context import Context
from ...agents._repetition._model import HOOK_PATH
from ...agents._repetition._stored_records import StoredRecords
from ...messaging._encoding._idempotency import Attempt
from ...messaging._encoding._inbound_message import Inbound
from ...observability._log_fields import HANDLED
from ._delivery_outcomes import GiveUp
from ._failure_hooks import FailureHooks, HookOutcome, with_ids

LONGEST_PAUSE_S = 2.0
"""During a longer pause between two attempts of a hook, the event waits in the log, and other events get its slot."""


async def run_event_hook(
    host: AgentView, spec: OnSpec, hook: str, inbound: Inbound, records: StoredRecords, letter: GiveUp
) -> HookOutcome | float:
    """See `FailureHooks.run`."""
    await records.begin_hook()
    hooks = FailureHooks(host, [hook], records, records.origin, records.work.generation)

    async def attempt(ids: Attempt) -> None:
        ctx = Context(host, with_ids(inbound, ids), 0, (letter.begun, True))
        HANDLED.set(ctx)
        await host.guarded(hooks.call, spec)(host.worker_of(spec).parse(inbound, 0), ctx)

    outcome = await hooks.run(letter.error, attempt, LONGEST_PAUSE_S)
    await records.save(records.record(HOOK_PATH))  # The hook need not run again if the letter is delayed.
    return outcome

"""Proves that each column can fail, by disabling the mechanism behind one of its right cells."""

from functools import partialmethod
from random import randbytes

import pytest

from agentbus import StreamLimits
from agentbus._support._http_errors import HttpFailure
from agentbus._turns._limits._permits import Permit
from agentbus._turns._wrapped_run import WrappedRun
from agentbus.entities._changes import Transaction
from agentbus.entities._model import PARTITIONS
from agentbus.entities._placement import CopyView
from agentbus.messaging._durable import _delivery_attempt_store, _retry_policy
from agentbus.messaging._encoding._idempotency import Attempt
from agentbus.runtime._lifecycle import _agent_view
from agentbus.testing import Simulation

from . import columns
from .columns import Outcome
from .kinds import ENTITY_EVENT, EVENT, REMINDER, REQUEST, SINGLETON_EVENT, STEP, Row
from .limit_column import limit_waits
from .middleware_columns import method_middleware, node_middleware
from .middleware_kinds import TURN
from .table import ALL_COLUMNS, Cell


def node_options(**options):
    return Simulation, "node", partialmethod(Simulation.node, **options)


# Each value holds the arguments of `monkeypatch.setattr`.
NO_REBALANCING = (CopyView, "share", lambda self: set(range(PARTITIONS)))
NO_DRAINING = node_options(drain_s=0.001)
NO_WAITING_FOR_OUTAGES = (_retry_policy.Attempts, "patient", lambda self, now_s: False)
NO_HTTP_STATUSES = (HttpFailure, "is_outage", False)
NO_LIMIT_OF_ATTEMPTS = (_retry_policy.RetryPolicy, "spent", lambda self, attempts: False)
NO_STORED_ATTEMPTS = (_delivery_attempt_store, "decode_page", lambda stored: {})
NO_BACKLOG_IN_THE_LOG = node_options(durable=StreamLimits(max_messages=2, drop_unfinished=True))
NO_STABLE_KEYS = (Attempt, "key", lambda self, *labels: randbytes(16).hex())
NO_STABLE_IDS = (Attempt, "_take", lambda self, *message: randbytes(16))
NO_ROLLBACK = (Transaction, "roll_back", lambda self, *savepoint: None)
NO_WRAPPED_RUNS = (WrappedRun, "run", lambda self, _, request: self._store(self._method(request, self._ctx)))
NO_OWN_HANDLERS = (_agent_view, "is_application_work", lambda method, message_type: True)
NO_WAITING_FOR_PERMITS = (Permit, "_patience_s", lambda self: 0.0)

PROOFS = {
    columns.added_worker: (Row(ENTITY_EVENT), NO_REBALANCING, Outcome.NOT_SHARED),
    columns.deployment: (Row(STEP), NO_DRAINING, Outcome.REPEATED),
    columns.scale_down: (Row(SINGLETON_EVENT), NO_DRAINING, Outcome.REPEATED),
    columns.restart: (Row(REQUEST, sender=EVENT), NO_WAITING_FOR_OUTAGES, Outcome.FAILED),
    columns.http_503: (Row(REMINDER), NO_HTTP_STATUSES, Outcome.FAILED),
    columns.bug: (Row(EVENT), NO_LIMIT_OF_ATTEMPTS, Outcome.NOT_GIVEN_UP),
    columns.crash: (Row(EVENT), NO_STORED_ATTEMPTS, Outcome.NOT_GIVEN_UP),
    columns.overload: (Row(STEP), NO_BACKLOG_IN_THE_LOG, Outcome.UNLISTED),
    columns.large_batch: (Row(EVENT), NO_BACKLOG_IN_THE_LOG, Outcome.UNLISTED),
    columns.lost_response: (Row(EVENT), NO_STABLE_KEYS, Outcome.NEW_KEY),
    columns.sender_takeover: (Row(REQUEST, sender=STEP), NO_STABLE_IDS, Outcome.NEW_KEY),
    columns.retry_middleware: (Row(EVENT, sender=ENTITY_EVENT), NO_ROLLBACK, Outcome.NEW_KEY),
    method_middleware: (Row(TURN), NO_WRAPPED_RUNS, Outcome.CONTEXT_LOST),
    node_middleware: (Row(TURN), NO_OWN_HANDLERS, Outcome.FOREIGN_MESSAGE),
    limit_waits: (limit_waits.rows[0], NO_WAITING_FOR_PERMITS, Outcome.FAILED),
}


@pytest.mark.slow
@pytest.mark.parametrize("column", ALL_COLUMNS, ids=lambda column: column.name)
def test_column_detects_a_disabled_mechanism(column, monkeypatch):
    row, patch, outcome = PROOFS[column]
    cell = Cell(column, row)
    assert row in column.rows
    assert cell.entry is None
    monkeypatch.setattr(*patch)
    assert Simulation().run(cell.observe) is outcome

"""A failure keeps its kind through groups, causes and requests."""

import errno
import json
import socket
import sqlite3
from functools import partial

import pytest

from agentbus import errors
from agentbus._support._failure_classification import Classification, classify
from agentbus.agents._cross_thread_calls import OtherLoop
from tests.support.failure_kinds import BUG, OUTAGE, REFUSAL, behind_request, http_error


class SoldOut(errors.AgentBusError):
    pass


def grouped(*members):
    return ExceptionGroup("tasks", members)


def failed_job(error):
    failed = errors.AllFailed(failures={"worker": behind_request(error)})
    failed.retryable = False
    return failed


def caused(cause, kind=RuntimeError):
    error = kind("wrapped")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    "error",
    [
        ConnectionResetError(),
        TimeoutError(),
        BlockingIOError(),
        OSError(errno.EHOSTUNREACH, "no route"),
        socket.gaierror(),
        sqlite3.OperationalError("database is locked"),
        errors.NoResponders(),
        errors.ModelUnavailable(),
        errors.Closed(),
    ],
    ids=repr,
)
def test_outage_stays_an_outage(error):
    wrappers = (grouped, caused, behind_request)
    for wrapped in (error, *(outer(inner(error)) for outer in wrappers for inner in wrappers)):
        assert classify(wrapped).kind is OUTAGE
        assert classify(wrapped).wait_out


@pytest.mark.parametrize("error", [FileNotFoundError(), PermissionError(), OSError(), OtherLoop()], ids=repr)
def test_local_error_is_waited_out_but_not_behind_a_request(error):
    for wrapped in (error, caused(error), grouped(error, TimeoutError())):
        assert classify(wrapped).kind is BUG
        assert classify(wrapped).wait_out
        assert not classify(behind_request(wrapped)).wait_out


@pytest.mark.parametrize(
    ("error", "without_caller", "with_caller", "from_agentbus"),
    [
        (KeyError(), BUG, BUG, False),
        (errors.DefinitionError(), BUG, BUG, True),
        (errors.SchemaMismatch(), BUG, REFUSAL, True),
        (errors.HandlerFailed(error_type="KeyError"), BUG, REFUSAL, True),
        (SoldOut(), REFUSAL, REFUSAL, True),
        (caused(TimeoutError(), errors.Refused), REFUSAL, REFUSAL, True),
        (caused(errors.Refused()), BUG, BUG, False),
        (grouped(errors.Busy(), grouped(errors.Refused())), REFUSAL, REFUSAL, True),
        (grouped(errors.Busy(), KeyError()), BUG, BUG, False),
    ],
    ids=repr,
)
def test_refusals_and_bugs_are_not_waited_out(error, without_caller, with_caller, from_agentbus):
    assert classify(error) == Classification(without_caller, from_agentbus, wait_out=False)
    assert classify(error, answered=True).kind is with_caller
    assert not behind_request(error).retryable


@pytest.mark.parametrize(
    "error",
    [RuntimeError(), Exception(), EOFError(), type("ConnectionError", (Exception,), {})(), sqlite3.InternalError()],
    ids=repr,
)
def test_unrecognized_error_stays_unrecognized(error):
    wrappers = (
        grouped,
        caused,
        partial(caused, kind=ValueError),
        partial(grouped, TimeoutError()),
        behind_request,
        failed_job,
    )
    for wrapped in (error, *(outer(inner(error)) for outer in wrappers for inner in wrappers)):
        found = classify(wrapped)
        assert (found.kind, found.wait_out, found.unrecognized) == (BUG, False, True)


@pytest.mark.parametrize(
    "error",
    [
        ZeroDivisionError(),
        json.JSONDecodeError("empty", "", 0),
        sqlite3.IntegrityError(),
        caused(sqlite3.IntegrityError()),
        caused(http_error(404)),
        caused(RuntimeError(), errors.Refused),
        grouped(RuntimeError(), KeyError()),
    ],
    ids=repr,
)
def test_mistake_is_recognized(error):
    for wrapped in (error, behind_request(error)):
        assert not classify(wrapped).unrecognized
        assert not classify(wrapped).wait_out


def test_cyclic_and_very_long_chains_of_causes_end():
    error = KeyError()
    error.__cause__ = grouped(error, error)
    assert classify(error).kind is BUG
    for _ in range(2000):
        error = caused(error)
    assert classify(error).kind is BUG


@pytest.mark.parametrize("error", [SoldOut("no"), errors.Conflict("no"), ExceptionGroup("", [errors.Refused("no")])])
def test_refusal_stays_a_refusal_behind_requests(error):
    assert classify(behind_request(error)).kind is REFUSAL
    assert classify(behind_request(behind_request(error))).kind is REFUSAL

"""Checks how the exception of a block is classified."""

from contextlib import contextmanager
from io import BytesIO
from urllib.error import HTTPError

import pytest

from agentbus._support._failure_classification import FailureKind, classify
from agentbus.messaging._encoding._serialization import as_error, to_failure

OUTAGE, REFUSAL, BUG = FailureKind.OUTAGE, FailureKind.REFUSAL, FailureKind.BUG


def behind_request(error):
    """Return the error that a caller receives."""
    return as_error(to_failure(error).SerializeToString())


def http_error(status, retry_after=""):
    """Return the error that urllib raises for a response. It is an `OSError`."""
    error = HTTPError("http://127.0.0.1", status, "No", {"Retry-After": retry_after}, BytesIO())
    error.close()
    return error


@contextmanager
def raises_kind(kind, match=None):
    """Expect an exception of this kind, which is waited out only if it is an outage, also behind a request."""
    with pytest.raises(Exception, match=match) as caught:
        yield caught
    for error in (caught.value, behind_request(caught.value)):
        assert classify(error).kind is kind, repr(error)
        assert classify(error).wait_out is (kind is OUTAGE), repr(error)


@contextmanager
def raises_mistake(match=None):
    """Expect a bug that agentbus recognizes, so that its attempts follow each other quickly."""
    with raises_kind(BUG, match) as caught:
        yield caught
    assert not classify(caught.value).unrecognized, repr(caught.value)

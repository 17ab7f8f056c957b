"""Exceptions, exits and logs of a function in a process arrive as they do from a thread."""

import logging
import sys
import traceback

import pytest
from structlog.testing import capture_logs

from agentbus import Node

from . import functions
from .test_work_executor import Worker


@pytest.fixture(params=["thread", "process"])
async def work(request, url):
    worker = Worker()
    async with Node(url, agents=[worker]):
        yield lambda *call: worker.ctx.work(*call, process=request.param == "process")


async def test_an_exception_keeps_its_type_message_attributes_and_cause(work):
    for kind in ("coded", "disk", "frozen", "odd", "json", "group", "numpy"):
        expected = functions.error_of(kind)
        try:
            await work(functions.fail_with, kind)
        except Exception as error:
            caught = error
        assert (type(caught), str(caught)) == (type(expected), str(expected))
        for name in ("code", "errno", "filename", "pos", "name", "exceptions"):
            assert repr(getattr(caught, name, None)) == repr(getattr(expected, name, None))
        assert repr(caught.__cause__) == "KeyError('cause')"
        assert "in fail_with" in "".join(traceback.format_exception(caught))


async def test_an_exception_that_cannot_be_pickled_is_caught_by_its_base(work):
    with pytest.raises(functions.Own, match="as it is"):
        await work(functions.fail_locally)


async def test_an_exit_fails_only_its_call(work):
    with pytest.raises(RuntimeError, match=r"called sys.exit\(2\)"):
        await work(sys.exit, 2)
    assert await work(functions.square, 2.0) == 4.0


async def test_logs_reach_the_handlers_of_the_node(work, caplog, capfd):
    caplog.set_level(logging.INFO, "pictures")
    with capture_logs() as events:
        await work(functions.log_all)
    records = [record for record in caplog.records if record.name == "pictures"]
    assert [(each.levelname, each.getMessage(), each.funcName) for each in records] == [
        ("INFO", "3 pictures", "log_all"),
        ("ERROR", "not converted", "log_all"),
    ]
    assert "lock" in str(records[0].lock)
    assert records[1].exc_info[0] is functions.Coded
    assert "in fail_with" in caplog.text
    assert [(each["event"], each["log_level"], each["size"], each["count"]) for each in events] == [
        ("structured", "error", 2, 3)
    ]
    assert capfd.readouterr() == ("", "")
    caplog.clear()
    caplog.set_level(logging.DEBUG, "pictures")
    await work(functions.log_all)
    assert "hidden" in caplog.messages

"""What agentbus logs goes where the program has its logs, and never to standard output by itself."""

from __future__ import annotations

import logging
from typing import Any

import pytest
import structlog
from structlog.testing import capture_logs
from structlog.typing import BindableLogger, FilteringBoundLogger

from agentbus import Agent, Context, Node, on_start
from agentbus.observability._loggers import get_logger


class Talker(Agent):
    """Says something when it starts."""

    @on_start
    async def greet(self, ctx: Context) -> None:
        ctx.log.info("up", room="the hall", count=2)


async def test_a_node_logs_by_logging_and_adds_no_handler(
    capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    handlers = list(logging.getLogger().handlers)
    with caplog.at_level(logging.INFO):
        async with Node("memory://quiet", name="n", agents=[Talker()]):
            pass
    assert capsys.readouterr().out == ""
    assert "up realm=default node=n agent=talker room='the hall' count=2" in caplog.messages
    assert {record.name for record in caplog.records} == {"agentbus"}
    assert logging.getLogger().handlers == handlers
    assert not structlog.is_configured()


def test_levels_are_those_of_logging(caplog: pytest.LogCaptureFixture) -> None:
    log = get_logger("agentbus.test")
    with caplog.at_level(logging.WARNING, "agentbus.test"):
        assert not log.is_enabled_for(logging.INFO)
        log.info("quiet")
        log.warning("loud")
        try:
            raise ValueError("deep")
        except ValueError:
            log.exception("broken")
    assert caplog.messages == ["loud", "broken"]
    assert caplog.records[1].exc_info is not None


def test_a_configuration_of_structlog_counts_for_loggers_that_are_older() -> None:
    log, told = get_logger("agentbus.test", node="n"), list[tuple[str, dict[str, Any]]]()

    class Output:
        def __init__(self, *name: str) -> None:
            self.name = name

        def info(self, **event: Any) -> None:
            told.append((*self.name, event))

    structlog.configure(processors=[structlog.processors.add_log_level], logger_factory=Output)
    log.info("up")
    assert told == [("agentbus.test", {"node": "n", "event": "up", "level": "info"})]


async def test_a_logger_has_the_methods_of_structlogs(caplog: pytest.LogCaptureFixture) -> None:
    log = get_logger("agentbus.test", room="hall", floor=2).bind(level="high", self="n")
    assert structlog.get_context(log) == {"room": "hall", "floor": 2, "level": "high", "self": "n"}
    methods = set(vars(FilteringBoundLogger)) - set(vars(BindableLogger))
    assert {name for name in methods if not name.startswith("_") and not hasattr(log, name)} == set()
    with caplog.at_level(logging.INFO, "agentbus.test"):
        assert log.get_effective_level() == logging.INFO
        log.unbind("level", "self").info("%d of %s", 1, "two")
        log.try_unbind("floor", "cellar").new(a=1).warn("%(n)d left", {"n": 3}, level="low")
        await log.aerror("%", event_id=5)
        log.log(logging.CRITICAL, "over")
        log.debug("unseen")
    assert caplog.messages == [
        "1 of two room=hall floor=2",
        "3 left a=1 level=low",
        "% room=hall floor=2 level=high self=n event_id=5",
        "over room=hall floor=2 level=high self=n",
    ]
    assert [record.levelname for record in caplog.records] == ["INFO", "WARNING", "ERROR", "CRITICAL"]
    assert caplog.records[0].funcName == "test_a_logger_has_the_methods_of_structlogs"
    with pytest.raises(KeyError, match="cellar"):
        log.unbind("cellar")
    with pytest.raises(AttributeError, match="shout"):
        getattr(log, "shout")  # noqa: B009


def test_context_variables_of_structlog_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    with structlog.contextvars.bound_contextvars(job="j1"):
        get_logger("agentbus.test").warning("late")
    assert caplog.messages == ["late job=j1"]


def test_captured_logs_hold_those_of_older_loggers() -> None:
    log = get_logger("agentbus.test")
    with capture_logs() as logs:
        log.info("up")
    assert logs == [{"event": "up", "log_level": "info"}]

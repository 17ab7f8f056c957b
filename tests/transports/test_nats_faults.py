"""What the log says of a NATS transport's faults."""

from __future__ import annotations

from structlog.testing import capture_logs

from agentbus.errors import StorageFailed
from agentbus.observability._loggers import get_logger
from agentbus.transports.nats._statistics import FaultLog


def test_a_failure_of_the_broker_is_logged_without_a_traceback_and_a_defect_with_one() -> None:
    with capture_logs() as logs:
        faults = FaultLog(get_logger("agentbus.nats"))
        for kind, error in (("consumer", StorageFailed("no answer in time")), ("receiver", KeyError("cellar"))):
            try:
                raise error
            except (StorageFailed, KeyError) as raised:
                faults.note(kind, str(raised), error=raised)
    assert [(entry["text"], "exc_info" in entry or "exception" in entry) for entry in logs] == [
        ("no answer in time", False),
        ("'cellar'", True),
    ]

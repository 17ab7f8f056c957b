"""The events that have their own load or fault: scaling, a restart of the servers, and an outage of the bank."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

from ...machines.figures import Figure
from ...machines.hosts import HOSTS
from ...machines.manual import OPERATOR
from . import bank, records
from .labels import DEADLINE_S, batch_figures, share_figures
from .operations import ARCHIVE, PARTNER, Operator

SCALING_LABELS = 100
SCALE_DOWN_AT = 80
RESTART_LABELS = 40
HEAD_START = 3
"""The labels of one kind that are started before the operator acts. By then, the rest of the batch is waiting."""
FAULT_S = 15.0
"""The shortest duration of each fault of the bank. The five attempts that a bug gets would end sooner."""
REFUND_WAIT_S = 60.0


class Drills:
    """Carries out these events, and passes each result to `add_figure`."""

    def __init__(self, operator: Operator, folder: Path, add_figure: Callable[[Figure], None]) -> None:
        self._operator = operator
        self._folder = folder
        self._add_figure = add_figure

    def scale_workers(self) -> None:
        """Go from one worker to three and back to one. The first worker, which accepted the batch, is stopped."""
        batch = "scaling"
        self._operator.start_printers(PARTNER)
        with self._backlog(batch, SCALING_LABELS):
            added = self._operator.start_printers(ARCHIVE, HOSTS[2])
            before = len(self._started(batch))
            self._operator.wait(lambda: self._progress(batch) >= SCALE_DOWN_AT, DEADLINE_S)
            for figure in share_figures(self._started(batch)[before:], added):
                self._add_figure(figure)
            self._require_backlog(batch, SCALING_LABELS)
            self._operator.stop_printers(PARTNER, ARCHIVE)
        self._operator.stop_printers(HOSTS[2])

    def restart_servers(self) -> None:
        """Restart each server while two workers have a backlog."""
        self._operator.start_printers(PARTNER, ARCHIVE)
        self._operator.wait_for_replicas()
        for host in HOSTS:
            batch = f"restart-{host}"
            with self._backlog(batch, RESTART_LABELS):
                self._require_backlog(batch, RESTART_LABELS)
                self._operator.restart_server(host)
        self._operator.stop_printers(PARTNER, ARCHIVE)

    def fail_bank(self) -> None:
        """The bank first loses its replies, then responds with the status 503, and then is down."""
        for fault in (bank.LOST_REPLY, bank.OVERLOAD):
            (self._folder / bank.FAULT_FILE).write_text(fault, "utf-8")
            self._wait_for_errors(fault)
        self._operator.stop(bank.HOST, "bank")
        self._wait_for_errors(bank.DOWN)
        self._operator.start_bank()

    def _wait_for_errors(self, fault: str) -> None:
        """Let a fault last until it has hit both a durable handler's charge and a tool's payout."""

        def errors() -> Counter[str]:
            found = records.read(self._folder)["bank error"]
            return Counter(each["effect"] for each in found if each["error"] == bank.ERRORS[fault])

        self._operator.pause(FAULT_S)
        self._operator.wait(lambda: len(errors()) == len(bank.EFFECTS), REFUND_WAIT_S)
        for effect in bank.EFFECTS:
            self._add_figure(Figure(f"bank: attempts of a {effect} with a {fault}", errors()[effect], at_least=1))

    @contextmanager
    def _backlog(self, batch: str, size: int) -> Generator[None]:
        """Submit a batch before the block. After the block, wait for the batch, and check it."""

        def figures() -> list[Figure]:
            return batch_figures(records.read(self._folder), batch, size)

        self._operator.start_client("labels", f"{batch} {size}")
        self._operator.wait(lambda: self._progress(batch) >= HEAD_START, DEADLINE_S)
        yield
        self._operator.wait(lambda: figures()[0].met, DEADLINE_S)
        self._operator.stop(OPERATOR, "labels")
        for figure in figures():
            self._add_figure(figure)

    def _require_backlog(self, batch: str, size: int) -> None:
        waiting = size - self._progress(batch)
        self._add_figure(Figure(f"{batch}: waiting labels of each kind at the stop", waiting, at_least=1))

    def _progress(self, batch: str) -> int:
        """Return the number of started labels of the kind that is furthest ahead."""
        return max(Counter(each["kind"] for each in self._started(batch)).values(), default=0)

    def _started(self, batch: str) -> list[records.Record]:
        return [each for each in records.read(self._folder)["printing"] if each["batch"] == batch]

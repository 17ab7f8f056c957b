"""The events of the month in their order, with an audit after each event."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

from ...machines.figures import Figure
from ...machines.manual import OPERATOR
from ...machines.parts import DOWN_S
from .. import processes
from . import records
from .audit import NO_RESTORE, Findings, Restore, audit, bill_ratio
from .calls import call_figures
from .drills import Drills
from .first_release import INVOICE_AFTER_S, READING_S, SURGE
from .growth import Measurement, Size
from .operations import ARCHIVE, DOCTOR, PACKAGE, PAUSE_S, SECOND_RELEASE, SHOPS, Operator, agents

BACKUP = "prod.backup"
SETTLE_S = 150.0
"""The time in which an order's effects, or an alarm, must appear. It covers the backoff after an outage."""
LEARNING_S = 100 * READING_S
"""The time in which the `Alarms` of a new node learns the usual level."""
IN_TURN_EVERY = 10
"""Every nth deployment, and each code change, replaces one node at a time. The others replace all nodes at once."""
MAX_BILL_PERCENT = 110


@dataclass(frozen=True, slots=True)
class Plan:
    """The scale of a run. Each release runs for at least `period_s`, counted from the start of its deployment."""

    deployments: int
    period_s: float
    photos: int


class Month:
    """Carries out a plan.

    Attributes:
        figures: The results so far.
        measurements: The sizes after a third of the deployments, and after the last deployment.
    """

    def __init__(self, operator: Operator, folder: Path, plan: Plan) -> None:
        self.figures: list[Figure] = []
        self.measurements: list[Measurement] = []
        self._operator = operator
        self._folder = folder
        self._plan = plan
        self._deployments = 0
        self._priced = 0  # the shipments that belong to an earlier measurement
        self._pids: dict[str, int] = {}  # of the long-lived processes, at the first measurement
        self._reported: set[str] = set()  # the differences of earlier audits
        self._failures = 0  # the failed calls that were already reported
        self._loss_s = (math.inf, math.inf)
        self._backup_s = (math.inf, math.inf)
        self._restore = NO_RESTORE

    def run(self, old_version: Path) -> None:
        """The events that restart long-lived processes lie outside the period between the two measurements."""
        self._operator.set_up(old_version)
        self._operator.pause(max(3 * self._plan.period_s, LEARNING_S))
        self._audit("the old version")
        self._operator.upgrade()
        self._audit("the upgrade")
        drills = Drills(self._operator, self._folder, self._add_figure)
        events: list[tuple[int, str, Callable[[], None]]] = [  # by the day of the month
            (0, "the second release", self._accept_requests),
            (1, "the scaling", drills.scale_workers),
            (1, "the restarted servers", drills.restart_servers),
            (2, "the bank's outage", drills.fail_bank),
            (3, "the first rotation", self._operator.rotate),
            (5, "the backlog", self._build_backlog),
            (7, "the replaced server", self._lose_machine),
            (10, "the first measurement", self._measure),
            (14, "the changed state", lambda: self._release(accounts="ChangedAccounts", books="ChangedBooks")),
            (16, "the rollback", lambda: self._release(accounts="RevertedAccounts", books="RevertedBooks")),
            (20, "the second rotation", self._operator.rotate),
            (29, "the backup", self._back_up),
            (29, "the third rotation", self._operator.rotate),
            (30, "the second measurement", self._measure),
        ]
        for day, name, event in events:
            while self._deployments < day * self._plan.deployments // 30:
                self._release()
            self._operator.report(f"starting {name}")
            event()
            self._audit(name)
        self._close("the month")
        self._operator.restore(BACKUP)
        self._restore = Restore(*self._backup_s, restored_s=time.time())
        self._operator.restart_customers("requests")
        self._operator.pause(self._plan.period_s)
        self._operator.deploy(*SHOPS)
        self._close("the restore")
        silent = {node for each in self._records("incident") if each["kind"] == "silent" for node in each["nodes"]}
        self.figures += [
            *call_figures(records.read(self._folder), *self._loss_s),
            Figure("backups and queries of the operator that failed", self._operator.failed_commands, at_most=0),
            Figure("nodes reported as silent, of which one has crashed", len(silent)),
        ]

    def _add_figure(self, figure: Figure) -> None:
        self.figures.append(figure)
        self._operator.report(str(figure))

    def _release(self, **changes: str) -> None:
        start_s = time.monotonic()
        self._operator.release = self._operator.release | agents("later_releases", **changes)
        self._deployments += 1
        if changes or self._deployments % IN_TURN_EVERY == 0:
            self._operator.deploy_in_turn(*SHOPS)
        else:
            self._operator.deploy(*SHOPS)
        duration_s = time.monotonic() - start_s
        self._operator.report(f"deployment {self._deployments} took {duration_s:.0f} s")
        self._operator.pause(self._plan.period_s - duration_s)

    def _accept_requests(self) -> None:
        self._release(**SECOND_RELEASE)
        self._operator.restart_customers("requests")
        self._operator.deploy(ARCHIVE)

    def _build_backlog(self) -> None:
        def missing() -> int:
            return self._plan.photos - len({each["number"] for each in self._records("photo")})

        self._operator.stop(ARCHIVE, "node")
        self._operator.run(f'AGENTBUS_JOIN="$TOKEN" python -m {PACKAGE}.photos {self._plan.photos}')
        self._release()
        self._operator.deploy(ARCHIVE)
        self._operator.wait(lambda: not missing())
        self.figures.append(Figure(f"events lost from a backlog of {self._plan.photos}", missing(), at_most=0))

    def _lose_machine(self) -> None:
        self._operator.wait_for_replicas()
        start_s = time.time()
        self._operator.replace_machine(SHOPS[1], DOWN_S)
        self._loss_s = (start_s, time.time())

    def _back_up(self) -> None:
        start_s = time.time()
        self._operator.back_up(BACKUP)
        self._backup_s = (start_s, time.time())

    def _measure(self) -> None:
        prefix = f"after {self._deployments} deployments"
        self.figures.append(
            Figure(f"{prefix}: nodes in the incident of a surge", self._surge(), at_least=len(SHOPS) + 1)
        )
        sizes = {name: Size(*size) for name, size in self._output_of("inventory").items()}
        deployed = {f"{host} {role}" for host in SHOPS for role in ("node", "supervisor")}
        usages = {name: usage for name, usage in processes.usages(self._folder).items() if name not in deployed}
        sizes |= {f"memory of {name}, MB": Size(usage["megabytes"]) for name, usage in usages.items()}
        self.measurements.append(Measurement(self._deployments, sizes))
        (self._folder / f"sizes-{self._deployments}.json").write_text(json.dumps(sizes), "utf-8")
        restarts = sum(self._pids.setdefault(name, usage["pid"]) != usage["pid"] for name, usage in usages.items())
        shipments = self._records("shipment")[self._priced :]
        self._priced += len(shipments)
        self.figures += [
            Figure(f"{prefix}: restarts of long-lived processes", restarts, at_most=0),
            Figure(f"{prefix}: mean price of {len(shipments)} new jobs", fmean(each["price"] for each in shipments)),
            Figure(f"{prefix}: bill, % of second prices", 100 * bill_ratio(shipments), at_most=MAX_BILL_PERCENT),
        ]

    def _surge(self) -> int:
        """Raise the readings of all sensors, and return the number of nodes in the reported incident."""

        def affected() -> int:
            incidents = self._records("incident")[earlier:]
            return max((len(each["nodes"]) for each in incidents if each["kind"] == "anomaly"), default=0)

        self._operator.pause(LEARNING_S)
        earlier = len(self._records("incident"))
        (self._folder / SURGE).touch()
        self._operator.wait(lambda: affected() > len(SHOPS), SETTLE_S)
        (self._folder / SURGE).unlink()
        return affected()

    def _close(self, event: str) -> None:
        """Let the customers finish, and audit all orders."""
        self._operator.stop(OPERATOR, "customers")
        self._operator.pause(INVOICE_AFTER_S)
        findings = self._audit(event, everything=True)
        self._operator.report(self._operator.run(DOCTOR))
        failed_turns = self._stdout_of("agentbus turn ls --failed --json --identity auditor.id").splitlines()
        self.figures += [
            Figure(f"after {event}: failed turns", len(failed_turns), at_most=0),
            Figure(f"after {event}: audited orders", findings.orders, at_least=1),
            Figure(f"after {event}: approved refunds", findings.refunds, at_least=1),
            Figure(f"after {event}: rejected refunds", findings.rejections, at_least=1),
            Figure(f"after {event}: orders that a restore has removed", findings.lost),
            Figure(f"after {event}: excluded orders, open during a restored backup", findings.excluded),
        ]

    def _audit(self, event: str, *, everything: bool = False) -> Findings:
        """Audit the finished orders. Their effects can be late, so a difference counts only if it persists."""
        until_s = math.inf if everything else time.time() - INVOICE_AFTER_S
        deadline_s = time.monotonic() + SETTLE_S
        while True:
            statement = self._output_of("statement")
            findings = audit(records.read(self._folder), statement, until_s, self._restore)
            if {*findings.differences} <= self._reported or time.monotonic() > deadline_s:
                break
            self._operator.pause(PAUSE_S)
        self._reported.update(findings.differences)
        totals = f"{findings.orders} orders, {findings.cents} cents, {findings.refunds} refunds"
        self._operator.report(f"audit after {event}: {totals}: {'; '.join(findings.differences) or 'exact'}")
        self.figures.append(Figure(f"after {event}: differences in the audit", len(findings.differences), at_most=0))
        self._report_failures()
        return findings

    def _report_failures(self) -> None:
        for failure in self._records("failure")[self._failures :]:
            self._failures += 1
            self._operator.report(f"failed call ({failure['call']}): {failure['error']}")

    def _output_of(self, program: str) -> Any:
        return json.loads(self._stdout_of(f"python -m {PACKAGE}.{program}"))

    def _stdout_of(self, command: str) -> str:
        self._operator.run_counted(f"{command} > stdout.txt")
        return (self._operator.machines.home(OPERATOR) / "stdout.txt").read_text("utf-8")

    def _records(self, kind: str) -> list[records.Record]:
        return records.read(self._folder)[kind]

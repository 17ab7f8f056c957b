"""Run the default demo: start the agents, follow their progress, fetch all scores, and verify them."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

import numpy as np
from google.protobuf.empty_pb2 import Empty

from agentbus import Agent, Context, Node, on
from agentbus._concurrency._tasks import background
from agentbus.demos._child_processes import MemberFailed
from agentbus.demos._runner import Stalled
from agentbus.messaging._durable._realm_event_history import history_spec

from .._child_processes import ChildProcesses
from ._agent_process import LIMITS
from ._alarm_agent import LONGEST_PAGE
from ._dataset_loading import Telemetry
from ._detector_agent import DESK
from ._run_result import AgentTotals, ShuttleResult, check, roc_auc, top_alarms
from .v1.shuttle_pb2 import Ledger, LedgerRequest, Progress, Tally, TallyRequest

FEEDER = "feeder"
STALLED_S = 90.0
"""A run fails after this many seconds without a new score. A busy machine may need 30 to start the processes."""
KILL_AT = 0.4
"""The fraction of the records after which ``--kill`` kills a detector."""


class ShuttleScreen(Protocol):
    """Displays the progress."""

    def show(self, progress: Progress, killed: Sequence[str]) -> None:
        """Display a progress report and the killed detectors."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ShuttlePlan:
    """The data and the options of one run."""

    telemetry: Telemetry
    data: str | None
    limit: int | None
    detectors: int
    threshold: float
    kill: bool
    secure: bool = False


class Viewer(Agent):
    """Receives the progress reports of the alarm desk."""

    def __init__(self) -> None:
        self.reports: asyncio.Queue[Progress] = asyncio.Queue(maxsize=1)

    @on(Progress)
    async def see(self, progress: Progress, ctx: Context) -> None:
        """Keeps the newest report."""
        while not self.reports.empty():
            self.reports.get_nowait()
        self.reports.put_nowait(progress)


class AgentProcesses(ChildProcesses):
    """The feeder, the detectors and the alarm desk. None is restarted, and an unplanned exit fails the run.

    Args:
        plan: the options of the run.
        folder: receives the logs.
        connection: returns the arguments with which the named agent connects to the broker.

    Attributes:
        killed: the agents that the demo has killed on purpose.
        process_ids: the process id of each agent, including killed agents.
    """

    def __init__(self, plan: ShuttlePlan, folder: Path, connection: Callable[[str], Sequence[str]]) -> None:
        super().__init__(self._arguments, folder, self._record, restart_s=None)
        self._connection = connection
        data = None
        if plan.data is not None:  # The user's file may be a pipe, or may still grow.
            data = str(folder / "records.csv")
            plan.telemetry.save(Path(data))
        self._options: dict[str, object] = {
            DESK: {"threshold": plan.threshold},
            FEEDER: {"data": data, "limit": plan.limit, "detectors": plan.detectors},
        }
        self.killed: list[str] = []
        self.process_ids: dict[str, int] = {}

    def kill(self, name: str) -> None:
        """Kill an agent without failing the run."""
        self.killed.append(name)
        super().kill(name)

    def _arguments(self, name: str) -> Sequence[str]:
        role = name if name in self._options else "detector"
        command = [sys.executable, "-m", "agentbus.demos.shuttle._agent_process", role, name]
        return [*command, "--options", json.dumps(self._options.get(name, {})), *self._connection(name)]

    def _record(self, name: str, facts: Mapping[str, Any]) -> None:
        if facts["word"] == "started":
            self.process_ids[name] = facts["process"]
        elif facts["word"] == "ended" and name not in self.killed:
            text = f"{name} ended with status {facts['status']}. Its log ends:\n{self.tail(name)}"
            self.fail(MemberFailed(text))


async def run(plan: ShuttlePlan, url: str | None, folder: Path, screen: ShuttleScreen) -> ShuttleResult:
    """Run the demo on the broker at `url`, by default on an embedded nats-server in `folder`.

    A secure run creates its own realm and server.

    Raises:
        MemberFailed: a process has exited unexpectedly.
        Stalled: no record was scored for `STALLED_S` seconds.
        AgentBusError: the broker can't be reached.
    """
    realm = f"shuttle-{secrets.token_hex(4)}"
    viewer = Viewer()
    if plan.secure:
        from agentbus.demos._temporary_realm import secured
        from agentbus.security import Identity  # Needs the extra.
        from agentbus.security.realm._permissions import Layout

        async with secured(folder, Layout(realm=realm), streams=LIMITS) as keys:
            identity = Identity.load(keys.identity("watch", ["viewer"]))
            async with (
                Node(identity=identity, agents=[viewer]) as node,
                AgentProcesses(
                    plan, folder, lambda name: ("--identity", str(keys.identity(f"{name}-node", [name])))
                ) as crew,
            ):
                return await _run(plan, node, crew, viewer, screen)
    own_broker = url or os.environ.get("AGENTBUS_URL")
    url = own_broker or f"embedded://{folder / 'server'}"
    async with (
        Node(url, realm=realm, name="watch", agents=[viewer], durable=LIMITS) as node,
        AgentProcesses(plan, folder, lambda _: ("--url", url, "--realm", realm)) as crew,
    ):
        verdict = await _run(plan, node, crew, viewer, screen)
    if own_broker:
        await _delete_streams(own_broker, realm)
    return verdict


async def _delete_streams(url: str, realm: str) -> None:
    """Leave nothing on the user's broker. A node without agents does this, because it writes no history."""
    async with Node(url, realm=realm, name="cleanup") as node:
        for stream in (node.streams.log, node.streams.dead, node.streams.seen, history_spec(realm).name):
            await node.publish(Empty(), plain=True, subject=f"$JS.API.STREAM.DELETE.{stream}")


async def _run(
    plan: ShuttlePlan, node: Node, crew: AgentProcesses, viewer: Viewer, screen: ShuttleScreen
) -> ShuttleResult:
    for name in (DESK, *_detectors(plan), FEEDER):
        crew.start(name)
    progress = await _follow(plan, crew, viewer, screen)
    return await _judge(plan, node, crew, progress)


def _detectors(plan: ShuttlePlan) -> list[str]:
    return [f"detector-{number}" for number in range(1, plan.detectors + 1)]


async def _follow(plan: ShuttlePlan, crew: AgentProcesses, viewer: Viewer, screen: ShuttleScreen) -> Progress:
    """Show the progress until every record has a score, and return the last report."""
    loop = asyncio.get_running_loop()
    total = len(plan.telemetry.records)
    seen, moved_at = 0, loop.time()
    while True:
        async with background(viewer.reports.get(), "next report") as report:
            await asyncio.wait((report, crew.failed), timeout=1.0, return_when=asyncio.FIRST_COMPLETED)
            if crew.failed.done():
                crew.failed.result()
            if report.done():
                progress = report.result()
                screen.show(progress, crew.killed)
                if progress.records > seen:
                    seen, moved_at = progress.records, loop.time()
                if progress.records >= total:
                    return progress
        if plan.kill and not crew.killed and seen >= KILL_AT * total:
            crew.kill(_detectors(plan)[0])
        if loop.time() - moved_at > STALLED_S:
            tails = "\n".join(f"{name}: {crew.tail(name)}" for name in (FEEDER, DESK, *_detectors(plan)))
            raise Stalled(f"no record was scored for {STALLED_S:g} s, after {seen} of {total}. The logs end:\n{tails}")


async def _judge(plan: ShuttlePlan, node: Node, crew: AgentProcesses, progress: Progress) -> ShuttleResult:
    total = len(plan.telemetry.records)
    scores: list[float] = []
    scored_by: list[int] = []
    while len(scores) < total:
        request = LedgerRequest(first=len(scores), count=LONGEST_PAGE)
        page = await node.request(request, Ledger, to=DESK)
        if not page.scores:
            break
        scores.extend(page.scores)
        scored_by.extend(page.detectors)
    counts = {each.name: each.records for each in progress.detectors}
    problems = check(total, np.array(scores), np.array(scored_by), counts, progress.conflicts)
    if plan.kill and not crew.killed:
        problems = [*problems, "no detector was killed: the run was too short for it"]
    labels = plan.telemetry.labels
    labelled = [] if labels is None else [score for score, label in zip(scores, labels, strict=False) if label]
    return ShuttleResult(
        source=plan.telemetry.source,
        records=total,
        alarms=progress.alarms,
        threshold=plan.threshold,
        repeats=progress.repeats,
        auc=None if labels is None or len(scores) != total else roc_auc(np.array(scores), labels),
        records_per_s=total / max(progress.elapsed_s, 1e-3),
        elapsed_s=progress.elapsed_s,
        members=await _members(plan, node, crew, counts),
        problems=problems,
        top_alarms=top_alarms(np.array(scores), plan.threshold),
        anomalies=len(labelled),
        anomalies_found=sum(score >= plan.threshold for score in labelled),
    )


async def _members(
    plan: ShuttlePlan, node: Node, crew: AgentProcesses, counts: dict[str, int]
) -> Sequence[AgentTotals]:
    names = [FEEDER, *_detectors(plan), DESK]
    alive = len(names) - len(crew.killed)
    answers = await node.gather(TallyRequest(), Tally, timeout_s=30.0, at_most=alive)
    tallies = {answer.sender: answer.message for answer in answers}
    return [
        AgentTotals(
            name=name,
            process=crew.process_ids[name],
            records=tallies[name].records if name in tallies else None,
            scored=counts.get(name, 0),
            killed=name in crew.killed,
        )
        for name in names
    ]

"""Run the self-healing demo: start the brokers and the agents, feed the work, inject faults, and check the result."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from agentbus import AgentBusError
from agentbus._concurrency._retry import retry
from agentbus.demos._runner import Stalled
from agentbus.sharding._job_streams import Journal

from .._child_processes import ChildProcesses
from ._anomalies import find_anomalies
from ._broker_cluster import start_brokers
from ._event_recorder import HealingObserver, HealingScreen, RunRecorder
from ._expected_result import CommitTracker, InputBatch, PlainLoop, compare
from ._fault_injection import FaultInjector, Relay
from ._fault_outcomes import outcomes
from ._run_result import HealingResult
from ._run_settings import REALM, HealingPlan
from ._scoring_workload import Scoring
from ._timeline import RunEventKind, State

AGAIN_S = 0.2
"""Seconds before a failed store is retried. The retry has the same id, so no batch is stored twice."""


class BatchFeeder:
    """Stores batches in the job's input stream, until the last fault is over and all records were sent once.

    Args:
        plan: sets the pace.
        plain: creates the batches.
        journal: the job's streams.

    Attributes:
        inputs: the stream sequence number of each batch, for each shard.
        last: is set after the last fault.
    """

    def __init__(self, plan: HealingPlan, plain: PlainLoop, journal: Journal) -> None:
        self._plan = plan
        self._plain = plain
        self._journal = journal
        self.inputs: list[list[int]] = [[] for _ in range(plan.shards)]
        self.last = asyncio.Event()

    @property
    def stored(self) -> int:
        """The number of batches in the stream."""
        return sum(len(shard) for shard in self.inputs)

    async def run(self) -> None:
        """Store batches at the planned pace until the run is complete."""
        loop = asyncio.get_running_loop()
        due_s = loop.time()
        while not (self.last.is_set() and self._plain.passes):
            batch = self._plain.deal()
            await self._store(batch)
            due_s += batch.records / (self._plan.rush if self.last.is_set() else self._plan.pace)
            due_s = max(due_s, loop.time() - 1.0)  # After a broker outage, catch up on at most one second.
            await asyncio.sleep(due_s - loop.time())

    async def _store(self, batch: InputBatch) -> None:
        message_id = f"{self._plan.seed}/{batch.shard}/{batch.index}"
        put = partial(self._journal.put, batch.shard, batch.body, message_id=message_id)
        self.inputs[batch.shard].append(await retry(put, AgentBusError, AGAIN_S))


UP = (State.WELL, State.PROBATION)
AT_ONCE = 4
"""How many agents start at once, so that running agents still get CPU time."""
AT_ONCE_SHORT = 6
"""The same number for ``--short``, whose deadlines tolerate more load."""
UP_S = 90.0
"""Seconds within which an agent must be ready."""
FINISH_S = 60.0
"""Seconds within which all batches should be committed and verified."""


async def perform(
    plan: HealingPlan, folder: Path, screen: HealingScreen, show_link: Callable[[str], object] | None = None
) -> HealingResult:
    """Run the demo, and return its result.

    Args:
        plan: the settings of the run.
        folder: an empty folder for logs and stores.
        screen: displays each event.
        show_link: receives the link to the dashboard. Without it, no dashboard is served.

    Raises:
        ServerFailed: the brokers do not start.
        MemberFailed: an agent's process does not stay up.
        Stalled: the agents do not become ready.
    """
    async with AsyncExitStack() as stack:
        place = await stack.enter_async_context(start_brokers(plan, folder))
        cluster = place.cluster
        ports = [urlsplit(cluster.url_of(index)).port or 0 for index in range(len(cluster))]
        relay = await stack.enter_async_context(Relay(ports))
        if show_link is not None:
            from ._dashboard_output import open_dashboard  # Needs the extra.

            screen = page = await stack.enter_async_context(open_dashboard(place, folder, screen))
            show_link(page.link)
        recorder = RunRecorder(plan.names, screen)
        node = await stack.enter_async_context(place.node("observer", {"observer": HealingObserver(recorder)}))
        journal = Journal(node.transport, REALM, plan.job)
        await journal.ensure()
        plain = PlainLoop(plan.records, Scoring(plan.records.shape[1]), shards=plan.shards, batch=plan.batch)
        ledger = CommitTracker(plain, plan.shards, recorder.add)
        following = await journal.follow(ledger.read)
        stack.callback(following.stop)
        urls = {name: relay.lead(cluster.url) if name in plan.behind else cluster.url for name in plan.names}
        crew = await stack.enter_async_context(
            ChildProcesses(
                lambda name: [*_command(plan, name, urls[name]), *place.words(name)],
                folder,
                recorder.hear,
                before_restart=partial(_wait_for_request, recorder) if plan.short else None,
            )
        )
        faults = FaultInjector(plan, recorder, crew=crew, cluster=cluster, relay=relay, stream=journal.results_stream)
        feeder = BatchFeeder(plan, plain, journal)
        try:
            await crew.supervise(_work(plan, recorder, crew, faults, feeder, ledger))
            return _verdict(plan, recorder, plain, feeder, ledger)
        finally:
            recorder.closed = True
            relay.heal()


async def _wait_for_request(recorder: RunRecorder, name: str) -> None:
    """Keep a killed agent down until another agent asks for it, so that the restart cannot overtake the detection."""
    timeline = recorder.timeline
    kills = [fault for fault in timeline.faults if fault.kind == "kill" and name in fault.victims]

    def is_requested() -> bool:
        events = timeline.window(kills[-1])
        return any(event.what is RunEventKind.REHOST_REQUESTED and event.about == name for event in events)

    if kills:
        await recorder.until(lambda: recorder.closed or is_requested(), UP_S)


def _are_up(recorder: RunRecorder, names: Sequence[str]) -> bool:
    return all(recorder.states[name] in UP for name in names)


async def _work(
    plan: HealingPlan,
    recorder: RunRecorder,
    crew: ChildProcesses,
    faults: FaultInjector,
    feeder: BatchFeeder,
    ledger: CommitTracker,
) -> None:
    at_once = AT_ONCE_SHORT if plan.short else AT_ONCE
    for first in range(0, plan.agents, at_once):
        names = plan.names[first : first + at_once]
        for name in names:
            crew.start(name)
        if not await recorder.until(partial(_are_up, recorder, names), UP_S):
            missing = [name for name in names if recorder.states[name] not in UP]
            raise Stalled(f"these agents were not ready within {UP_S:g} s: {', '.join(missing)}")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(feeder.run(), name="feed")
        await asyncio.sleep(plan.warm_up_s)
        await faults.run()
        feeder.last.set()

    def finished() -> bool:
        return ledger.committed == feeder.stored and ledger.verified(plan.liars) == feeder.stored

    await recorder.until(finished, FINISH_S)


def _verdict(
    plan: HealingPlan, recorder: RunRecorder, plain: PlainLoop, feeder: BatchFeeder, ledger: CommitTracker
) -> HealingResult:
    timeline = recorder.timeline
    first_s = timeline.faults[0].at_s if timeline.faults else recorder.now()
    calm = {
        event.about
        for event in timeline.events
        if event.what in (RunEventKind.FAILED, RunEventKind.CONVICTED) and event.at_s < first_s
    }
    problems = [
        f"shard {shard}: the committed inputs differ from the stored inputs"
        for shard in range(plan.shards)
        if ledger.inputs(shard) != feeder.inputs[shard]
    ]
    return HealingResult(
        about=plan.about,
        elapsed_s=recorder.now(),
        timeline=timeline,
        outcomes=outcomes(timeline),
        answer=compare(plain, ledger.answer()),
        anomalies=find_anomalies(plan, plain, ledger.answer()),
        unverified=ledger.committed - ledger.verified(plan.liars),
        calm_alarms=len(calm),
        problems=problems,
    )


def _command(plan: HealingPlan, name: str, url: str) -> Sequence[str]:
    job = plan.job
    words = [sys.executable, "-m", "agentbus.demos.selfhealing._agent_process", name, "--url", url]
    words += ["--job", job.name, "--shards", str(job.shards), "--replicas", str(job.replicas)]
    if plan.short:
        words.append("--short")
    return [*words, "--liars", str(plan.liars), "--channels", str(plan.records.shape[1])]

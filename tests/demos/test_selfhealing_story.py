"""The options, the sentences and the anomalies of ``--short``. CI also runs the whole demo, as `make demo`."""

import asyncio
import io

import numpy as np
import pytest
from rich.console import Console

from agentbus.demos.selfhealing._anomalies import Anomalies, find_anomalies
from agentbus.demos.selfhealing._cli_options import parse
from agentbus.demos.selfhealing._event_recorder import RunRecorder
from agentbus.demos.selfhealing._expected_result import PlainLoop, ScoreComparison
from agentbus.demos.selfhealing._fault_outcomes import outcomes
from agentbus.demos.selfhealing._run_result import HealingResult
from agentbus.demos.selfhealing._run_settings import HealingPlan
from agentbus.demos.selfhealing._runner import _wait_for_request
from agentbus.demos.selfhealing._scoring_workload import Scoring
from agentbus.demos.selfhealing._story import Story
from agentbus.demos.selfhealing._timeline import Injection, RunEventKind

PLAN = HealingPlan(
    records=np.zeros((4, 1)), labels=np.array([True, True, False, False]), source="[red]file", agents=4, shards=2
)


class Run:
    """A run in which agent-1 has a fault."""

    def __init__(self, kind):
        self.out = io.StringIO()
        self.story = Story(Console(file=self.out, width=60), PLAN)
        self.story.introduce()
        self.recorder = RunRecorder(PLAN.names, self.story)
        self.recorder.inject(Injection(kind=kind, at_s=0.0, victims=("agent-1",), shards=(0,)))

    @property
    def text(self):
        return " ".join(self.out.getvalue().split())


def test_short_changes_only_the_options_that_were_not_given():
    options = parse(["--agents", "12", "--short"])
    assert (options.fault, options.agents, options.shards) == (("kill", "lie"), 12, 10)
    options = parse([])
    assert (options.agents, options.shards, options.pace) == (12, 16, 300)


def test_short_refuses_other_faults(capsys):
    with pytest.raises(SystemExit):
        parse(["--short", "--fault", "broker"])
    assert "Leave out either --short or --fault" in capsys.readouterr().err


async def test_a_step_is_printed_once_and_only_after_it_has_happened():
    run = Run("kill")
    for who in PLAN.names[1:]:
        assert "agree" not in run.text
        run.recorder.add(RunEventKind.FAILED, who=who, about="agent-1")
    assert "All 3 others agree that agent-1 is dead" in run.text
    assert run.text.count("declares it dead") == 1
    run.recorder.add(RunEventKind.COMMITTED, who="agent-2", shard=0)
    for who in PLAN.names[1:]:
        assert "is back" not in run.text
        run.recorder.add(RunEventKind.JOINED, who=who, about="agent-1")
    assert "agent-1 is back" in run.text


async def test_a_failed_run_is_not_described_as_a_success():
    run = Run("lie")
    run.recorder.add(RunEventKind.CONVICTED, who="agent-2", about="agent-3", text="lying")
    timeline = run.recorder.timeline
    answer = ScoreComparison(records=4, equal=3, lost=0, twice=0, differing=1)
    run.story.conclude(
        HealingResult(about="", elapsed_s=1, timeline=timeline, outcomes=outcomes(timeline), answer=answer)
    )
    for phrase in ("[red]file", "False alarm", "were not detected", "3 of 4 scores", "1 differ", "FAILED"):
        assert phrase in run.text
    assert "convict agent-1" not in run.text


async def test_a_killed_agent_stays_down_until_another_agent_requests_it():
    recorder = Run("kill").recorder
    waiting = asyncio.create_task(_wait_for_request(recorder, "agent-1"))
    await asyncio.sleep(0)
    assert not waiting.done()
    recorder.hear("agent-2", {"word": "rehost", "node": "agent-1"})
    await asyncio.wait_for(waiting, 10)


def test_anomalies_come_from_the_agents_scores_of_the_first_pass():
    plain = PlainLoop(PLAN.records, Scoring(1), shards=2, batch=2)
    for _ in range(3):
        plain.deal()
    first, second, repeated = (np.array(scores).tobytes() for scores in ([0.1, 0.85], [0.9, 0.2], [1.0, 1.0]))
    found = find_anomalies(PLAN, plain, [[(0, first), (1, repeated)], [(0, second)]])
    assert found == Anomalies(flagged=2, top=(3, 2), known=2, confirmed=1)

"""The Optuna example that docs/guides/requests.md links to, also with a trial that kills its worker."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).parents[2] / "examples" / "tuning.py"
SCENARIO = """
async def scenario(sim):
    class Fragile(Agent):
        @rpc(Trial, Score)
        async def train(self, trial: Trial, ctx: Context) -> Score:
            if trial.x == 7:
                asyncio.get_running_loop().call_soon(sim.crash, ctx.me)
            await asyncio.sleep(1)
            return Score(loss=1)

    workers = {"a", "b", "c"}
    for name in sorted(workers):
        await sim.node(name, agents={name: Fragile()})
    study = optuna.create_study(sampler=optuna.samplers.RandomSampler(1))
    study.enqueue_trial({"x": 7})
    await tune(await sim.node("tuner"), study, workers, 40)
    assert [trial.state.name for trial in study.trials] == ["FAIL"] + ["COMPLETE"] * 39
    assert len(workers) == 1

Simulation().run(scenario)
"""


def test_a_trial_that_kills_its_workers_moves_only_once():
    program = EXAMPLE.read_text().partition("if __name__")[0] + SCENARIO
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr


def test_the_trial_of_a_killed_worker_is_completed_by_another():
    done = subprocess.run([sys.executable, EXAMPLE], capture_output=True, text=True, timeout=300, check=False)
    assert done.stdout == "20 trials are complete. The remaining workers are ['a', 'c'].\n", done.stderr

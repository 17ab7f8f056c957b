"""The farm benchmark's loads and arithmetic, and its agentbus side on real processes."""

from __future__ import annotations

import math
from contextlib import AsyncExitStack
from statistics import stdev

import pytest

from bench._harness import machine
from bench._harness.frame import Ground
from bench.task_queues import farm, rolling_deployments
from bench.task_queues.client import TIMEOUT_S, Arrival


@pytest.mark.parametrize("speeds", farm.SPEEDS.values(), ids=list(farm.SPEEDS))
def test_steady_load_has_the_documented_utilization_and_sigma(speeds):
    load = farm.draw_load("steady", 2000, speeds, seed=0)
    assert sum(job.size_s for job in load) / sum(speeds) / load[-1].at_s == pytest.approx(0.6, abs=0.01)
    assert stdev(math.log(job.size_s) for job in load) == pytest.approx(1.0, abs=0.05)


def test_shared_queue_gives_a_job_to_the_worker_that_was_free_first():
    load = [Arrival(0, 4), Arrival(0, 4), Arrival(1, 6), Arrival(10, 2)]
    assert farm.shared_queue_times(load, (1, 2)) == [4, 2, 4, 2]


def test_failed_jobs_count_as_the_slowest_jobs():
    assert farm.summarize(range(101)) == {"p95": 95, "lost": 0}
    assert farm.summarize([1.0] * 90, failed=10) == {"p95": TIMEOUT_S, "lost": 10}


@pytest.mark.slow
async def test_farm_times_include_the_wait_and_workers_report_their_jobs(bench_server):
    ground = Ground(bench_server, True, machine.python_with)
    async with AsyncExitStack() as stack:
        client, (worker,) = await farm.start_agentbus(stack, ground, "hybrid", [10.0])
        report = await farm.run_load(client, [Arrival(0.0, 0.5)] * 4)
        started = await rolling_deployments.stop(worker)
    assert report["errors"] == []
    assert max(report["times_s"]) > 0.19
    assert sorted(started) == list(range(len(farm.WARM_UP) + 4))

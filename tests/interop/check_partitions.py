"""One fault of `bench.partitions` with real network namespaces. It needs root, iproute2 and nftables.

The machine may be busy, so this checks the promises and not the figures.
"""

import os
import subprocess

import pytest

from bench.partitions.history import HOSTS, History
from bench.partitions.promises import MUST_RESUME, Promise, check, singleton_saved
from bench.partitions.run import Plan, run


def namespaces():
    return subprocess.run(["ip", "netns", "list"], capture_output=True, text=True, check=True).stdout


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_minority_partition_breaks_no_promise_and_the_work_resumes(tmp_path):
    run(tmp_path, Plan(faults=["minority"]))
    history = History().read(tmp_path)
    (episode,) = history.episodes()
    assert [finding for finding in check(history) if isinstance(finding.rule, Promise)] == []
    assert not history.succeeded("write", "n1", episode.began_s + 1, episode.healed_s - 1), "the fault had no effect"
    assert all(history.succeeded(kind, host, episode.healed_s) for kind in MUST_RESUME for host in HOSTS)
    savers = [save.host for save in history.all("till saved") if save.ended_s < episode.began_s]
    assert savers[-1] == "n1", "host 1 did not hold the singleton"
    assert singleton_saved(history, episode.began_s + 1, episode.healed_s), "the majority did not take the singleton"
    assert f"agentbus-{os.getpid()}-" not in namespaces()

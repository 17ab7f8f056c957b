"""Aggregates, shared scores and incidents beside released nodes: ``make released``."""

import os
from itertools import count
from math import inf
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from agentbus import Node
from agentbus.aggregation import AggregationConfig, Aggregator
from agentbus.detection import Alarms, Detection, DetectionConfig
from agentbus.membership import Membership
from bench._harness.nats_server import NatsServer
from bench._harness.waiting import until
from tests.cli.commands import environment, finish, line_with, python, start

from .check_rollups import RELEASE

PROGRAM = """
import sys, agentbus
from agentbus.aggregation import AggregationConfig, Aggregator
from agentbus.detection import Detection, DetectionConfig
from agentbus.membership import Membership

aggregator, detection = Aggregator(AggregationConfig(period_s=0.1)), Detection(DetectionConfig(watch=None))
aggregator.contribute("load", 100.0)

class Reader(agentbus.Agent):
    @agentbus.every(0.2)
    async def read(self, ctx):
        detection.share("rate", 0.0, 0.25)
        if estimate := aggregator.estimate("load"):
            print(f"total {estimate.total:.0f}", flush=True)

agentbus.run(Membership(), aggregator, detection, Reader(), url=sys.argv[1], name="old")
"""


async def test_new_nodes_keep_their_estimate_while_an_old_node_takes_part(tmp_path):
    first, second = (Aggregator(AggregationConfig(period_s=0.1)) for _ in range(2))
    first.contribute("load", 1.0)
    second.contribute("load", 2.0)
    alarms, detection = Alarms(), Detection(DetectionConfig(watch=None))
    alarms.watch("rate", stuck_records=2, silent_s=inf)

    def has_total(total):
        return all((found := each.estimate("load")) and round(found.total) == total for each in (first, second))

    server = NatsServer(tmp_path).start()
    try:
        with capture_logs() as logs:
            async with (
                Node(server.url, name="a", agents=[Membership(), first, alarms, detection]),
                Node(server.url, name="b", agents=[Membership(), second]),
            ):
                await until(lambda: has_total(3), within_s=60)
                async with python("-c", PROGRAM, server.url, cwd=tmp_path, env=RELEASE) as old:
                    await until(lambda: sum("earlier release" in str(each) for each in logs) >= 2, within_s=60)
                    first.contribute("load", 11.0)
                    for _ in range(2):
                        alarms.observe("rate", 7.0)
                    await line_with(old.stdout, "total 113")
                    assert has_total(3)
                    await until(lambda: alarms.incidents() and detection.scores("rate"), within_s=60)
                    words = ("ps", "--json", "--url", server.url)
                    listed = await finish(await start("-m", "agentbus", *words, cwd=tmp_path, env=RELEASE))
                    assert "a" in {each["node"] for each in listed.objects}
                await until(lambda: has_total(13), within_s=60)
    finally:
        server.stop(kill=True)


WATCHER = """
import sys, agentbus
from agentbus.detection import Alarms
from agentbus.membership import Membership

alarms = Alarms()
alarms.watch("rate", silent_s=float("inf"))

class Reader(agentbus.Agent):
    @agentbus.every(0.2)
    async def read(self, ctx):
        for each in alarms.incidents():
            print(each.state, flush=True)

agentbus.run(Membership(), alarms, Reader(), url=sys.argv[1], name="old")
"""


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("name", "states"), [("new", {36: "started", 1: "grown"}), ("young", {36: "started"})])
@pytest.mark.parametrize("commit", [os.environ["AGENTBUS_LAST_RELEASE"], "f4ffef15"])
async def test_alarms_are_shared_with_a_release_whichever_node_reports(tmp_path, commit, name, states):
    release = environment(PYTHONPATH=str(Path(os.environ["AGENTBUS_RELEASED"], commit)))
    alarms, server = Alarms(), NatsServer(tmp_path).start()
    alarms.watch("rate", silent_s=inf)
    seconds = count()

    def observe(level):
        for _ in range(100):
            alarms.observe("rate", level, timestamp_s=next(seconds))

    observe(33)
    try:
        async with (
            Node(server.url, name=name, agents=[Membership(), alarms]),
            python("-c", WATCHER, server.url, cwd=tmp_path, env=release) as old,
        ):
            await until(lambda: len(alarms.status("rate").watchers) == 2, within_s=60)
            for level, state in states.items():
                observe(level)
                await line_with(old.stdout, state)
                await until(alarms.incidents, within_s=60)
                assert [(each.state, each.value) for each in alarms.incidents()] == [(state, level)]
    finally:
        server.stop(kill=True)

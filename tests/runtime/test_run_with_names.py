"""`run` hosts agents under the names of a mapping."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import signal
from agentbus import Agent, on_start, run

class Shop(Agent):
    @on_start
    async def report(self, ctx):
        print(ctx.me)
        if ctx.me == "south":
            signal.raise_signal(signal.SIGTERM)

run({"north": Shop(), "south": Shop()}, url="memory://")
"""


def test_run_starts_the_agents_of_a_dict_under_their_names():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.split()) == (0, ["north", "south"]), done.stderr

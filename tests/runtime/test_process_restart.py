"""``run(..., healing=True)`` restarts its program with `os.execv`. Such a program needs a new interpreter."""

from __future__ import annotations

import json
import signal

import pytest

from agentbus import Agent, Node, Supervision, every, on_start
from agentbus.runtime._process_restart import RestartRequested
from harness.waiting import until
from tests.cli.commands import end, environment, line, line_with, python

PROGRAM = """
import json, os, signal, sys

here = os.path.dirname(os.path.abspath(__file__))
os.chdir(os.path.join(here, "elsewhere"))  # before agentbus can record the directory

from agentbus import Agent, Supervision, every, on_start, run

signal.signal(signal.SIGTERM, lambda *_: print("own handler"))


def ordered(name):
    try:
        os.unlink(os.path.join(here, name))
    except FileNotFoundError:
        return False
    return True


class Cab(Agent):
    supervision = Supervision(max_restarts=0)

    @on_start
    async def begin(self, ctx):
        if ordered("outage"):
            raise ConnectionError("the database is down")
        print(json.dumps([ctx.node, os.getpid(), sys.argv[1:], ctx.epoch]), flush=True)

    @every(0.01)
    async def drive(self, ctx):
        if ordered("fail"):
            raise RuntimeError("flat tyre")


run(Cab(), url="memory://", healing=True)
print("returned")
"""


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "prog.py").write_text(PROGRAM)
    (tmp_path / "elsewhere").mkdir()
    return tmp_path


async def test_restart_that_interrupts_the_start_is_raised_as_a_restart():
    class Failing(Agent):
        supervision = Supervision(max_restarts=0)

        @every(0.001)
        async def drive(self, ctx):
            raise RuntimeError("flat tyre")

    class Starting(Agent):
        @on_start
        async def begin(self, ctx):
            await until(lambda: node.not_ready == "the node is stopping")

    node = Node("memory://", agents=[Failing(), Starting()], healing=True)
    with pytest.raises(RestartRequested, match="agent 'failing' must be restarted"):
        await node.start()


@pytest.mark.extended
@pytest.mark.parametrize("words", [("prog.py",), ("-m", "prog")])
async def test_restart_keeps_the_name_the_pid_and_the_arguments_after_chdir(folder, words):
    async with python(*words, "two words", cwd=folder) as process:
        *first, first_epoch = json.loads(await line(process.stdout))
        (folder / "fail").touch()
        *second, second_epoch = json.loads(await line(process.stdout))
        assert second == first == [first[0], process.pid, ["two words"]]
        assert second_epoch > first_epoch
        assert (await end(process, signal.SIGINT)).status == 0


@pytest.mark.extended
async def test_restart_is_repeated_with_a_longer_pause_if_the_start_fails(folder):
    async with python("./prog.py", cwd=folder) as process:
        node, *_ = json.loads(await line(process.stdout))
        (folder / "outage").touch()
        (folder / "fail").touch()
        restarts = [json.loads(await line_with(process.stderr, "the program restarts")) for _ in range(2)]
        assert [(entry["node"], entry["in_s"]) for entry in restarts] == [(node, 0.5), (node, 1.0)]
        assert "the database is down" in restarts[1]["why"]


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("number", "out"), [(signal.SIGTERM, "own handler\nreturned\n"), (signal.SIGINT, "returned\n")]
)
async def test_signal_during_the_pause_makes_run_return(folder, number, out):
    async with python("prog.py", cwd=folder, env=environment(AGENTBUS_RESTARTED="20:cab")) as process:
        await line(process.stdout)
        (folder / "fail").touch()
        assert json.loads(await line_with(process.stderr, "the program restarts"))["in_s"] == 60
        ended = await end(process, number)
    assert (ended.status, ended.out) == (0, out)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
async def test_child_of_multiprocessing_does_not_run_the_command_line_of_its_parent(folder, method):
    (folder / "launcher.py").write_text(f"""
import multiprocessing, runpy

if __name__ == "__main__":
    print("launched", flush=True)
    child = multiprocessing.get_context("{method}").Process(target=runpy.run_path, args=("prog.py",))
    child.start()
    child.join()
""")
    (folder / "fail").touch()
    async with python("launcher.py", cwd=folder) as process:
        out, err = await process.communicate()
    assert out.count(b"launched") == 1
    assert b"cannot restart this process" in err
    assert b"must be restarted" in err.splitlines()[-1]

"""Ctrl-C during a command. Each case runs in its own process, because signals reach only the main thread."""

import subprocess
import sys
from pathlib import Path
from textwrap import indent

import pytest

PROGRAM = """
import asyncio, signal
from agentbus._concurrency._interrupts import run_async

async def work():
    try:
{body}
    finally:
        print("cleaned up")

signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    print(run_async(work()))
except KeyboardInterrupt:
    print("interrupted")
assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
"""

DURING_A_CALLBACK = """
loop = asyncio.get_running_loop()
future = loop.create_future()

def finish():
    if not future.done():
        signal.raise_signal(signal.SIGINT)
        future.set_result(None)

loop.call_soon(finish)
await future
await asyncio.Event().wait()
"""
JUST_BEFORE_THE_END = "signal.raise_signal(signal.SIGINT)"
TWICE_IN_A_BLOCKED_LOOP = """
signal.raise_signal(signal.SIGINT)
signal.raise_signal(signal.SIGINT)
print("still blocked")
"""
WITH_A_GRACEFUL_STOP = """
from agentbus.runtime._shutdown_signals import on_signal

stopped = asyncio.Event()
remove_handler = on_signal(stopped.set)
signal.raise_signal(signal.SIGINT)
await stopped.wait()
await asyncio.sleep(0)
remove_handler()
return "stopped"
"""


@pytest.mark.parametrize(
    ("body", "outcome"),
    [
        pytest.param(DURING_A_CALLBACK, "interrupted", id="during a callback"),
        pytest.param(JUST_BEFORE_THE_END, "interrupted", id="just before the end"),
        pytest.param(TWICE_IN_A_BLOCKED_LOOP, "interrupted", id="twice in a blocked loop"),
        pytest.param(WITH_A_GRACEFUL_STOP, "stopped", id="with a graceful stop"),
    ],
)
def test_ctrl_c_ends_the_work_without_an_error(body, outcome):
    program = PROGRAM.format(body=indent(body, " " * 8))
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, f"cleaned up\n{outcome}\n", "")


def test_commands_do_not_use_asyncio_run():
    commands = Path(__file__).parents[2] / "agentbus/cli"
    found = [path for path in commands.rglob("*.py") if "asyncio.run(" in path.read_text("utf-8")]
    assert found == [], "Use run_async from agentbus._concurrency._interrupts."

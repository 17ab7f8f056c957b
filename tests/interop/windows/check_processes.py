"""Processes stop gracefully, restart, and leave nothing behind."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys

from windows_shell import DEADLINE_S, Shell, wait_for, watch_exit

from agentbus import Agent, Context, Message, Node, on
from agentbus.transports.embedded._shared_server import acquire_url

BURST = 500
AGENT = """
import os
from agentbus import Agent, on_start, on_stop

class Clock(Agent):
    @on_start
    async def start(self, ctx):
        print("first starts as", os.getpid(), flush=True)

    @on_stop
    async def stop(self, ctx):
        print("first stops", flush=True)
"""
RESTARTS = """
import os, sys
requests = os.path.basename(os.environ.get("AGENTBUS_RESTART_FILE", "none"))
from agentbus._concurrency._process import restart_program

run = int(os.environ.get("RUN", 0))
print(run, requests)
if run < 2:
    restart_program({"RUN": str(run + 1)})
sys.exit(7)
"""
PARENT = """
import sys, threading
from agentbus._concurrency._process import ChildProcess

child = ChildProcess.start([sys.executable, "-c", "import threading; threading.Event().wait(600)"], stop_s=1)
print(child.pid, flush=True)
threading.Event().wait(600)
"""
CONSOLE = """
import ctypes, sys
from agentbus.cli._output import table
from agentbus.observability._log_setup import configure
from agentbus.observability._loggers import get_logger
from agentbus._support._win32 import call, handle_of

sys.stdout = sys.stderr = open("CONOUT$", "w", encoding="utf-8", buffering=1)
call("SetConsoleOutputCP", 437)
configure()
get_logger("agentbus").info("Жук")
table(["TEXT"], [["Zoë"]])
screen = ctypes.create_unicode_buffer(2001)
call("ReadConsoleOutputCharacterW", handle_of(sys.stdout.fileno()), screen, 2000, 0, ctypes.byref(ctypes.c_ulong()))
print(ascii(screen.value), file=sys.__stdout__)
"""


class Tick(Message, package="windows"):
    padding: bytes


class Sink(Agent):
    def __init__(self) -> None:
        self.count, self.complete = 0, asyncio.Event()

    @on(Tick, topic="*")
    async def tick(self, tick: Tick, ctx: Context) -> None:
        self.count += 1
        if self.count == BURST:
            self.complete.set()


def test_reload_and_a_killed_parent_stop_the_agents_gracefully(shell: Shell) -> None:
    shell.save("clock.py", AGENT)
    parent = shell.start("agentbus", "run", "--reload", "--url", "memory://", "clock:Clock")
    parent.expect("node started")
    shell.save("clock.new", AGENT.replace("first", "second"))
    os.replace(shell.folder / "clock.new", shell.folder / "clock.py")
    parent.expect("second starts")
    assert parent.find("first stops")
    parent.expect("node started", 2)
    parent.process.kill()
    wait_for(lambda: parent.find("second stops"))


def test_restarts_of_a_program_have_one_parent_that_reports_the_last_status(shell: Shell) -> None:
    shell.save("again and again.py", RESTARTS)
    runs = dict(line.split() for line in shell.run("python", "again and again.py", status=7).splitlines())
    assert runs["0"] != runs["1"] == runs["2"]  # Each parent has its own file for requests.


def test_a_killed_parent_takes_its_child_along(shell: Shell) -> None:
    parent = shell.start("python", "-c", PARENT)
    exited = watch_exit(int(parent.expect(r"^(\d+)\n")))
    parent.process.kill()
    wait_for(exited)


async def test_the_embedded_server_is_replaced_after_it_or_its_guardian_was_killed(shell: Shell) -> None:
    async with await acquire_url(f"embedded://{shell.server}", timeout_s=DEADLINE_S) as server:
        for victim in ("server_pid", "guardian_pid"):
            before, exited = server.address, watch_exit(server.address.server_pid)
            os.kill(getattr(before, victim), signal.SIGTERM)
            wait_for(exited)
            assert (await server.ensure(timeout_s=DEADLINE_S)).password != before.password
        exited = watch_exit(server.address.guardian_pid)
    wait_for(exited)


async def test_a_burst_arrives_although_the_reader_pauses(shell: Shell) -> None:
    sink = Sink()
    async with await acquire_url("embedded://", timeout_s=DEADLINE_S), Node(agents=[sink]) as node:
        for number in range(BURST):
            await node.publish(Tick(padding=bytes(2000)), topic=f"t{number}")
        await asyncio.wait_for(sink.complete.wait(), DEADLINE_S)


def test_a_console_with_an_old_code_page_shows_logs_and_tables(shell: Shell) -> None:
    screen = shell.run("python", "-c", CONSOLE)
    assert r"\u0416\u0443\u043a" in screen
    assert r"Zo\xeb" in screen


def test_a_closed_pipe_ends_a_command_quietly() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        command = [sys.executable, "-m", "agentbus", "--help"]
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, check=False)
    assert (done.returncode, done.stderr) == (141, b"")

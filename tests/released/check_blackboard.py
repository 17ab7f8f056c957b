"""Boards reuse writer ids beside a board of 0.4.0: ``make released``."""

import os
from pathlib import Path

from agentbus import Node
from agentbus.blackboard import Blackboard
from agentbus.membership import Membership
from bench._harness.nats_server import NatsServer
from bench._harness.waiting import until
from tests.cli.commands import environment, line_with, python

RELEASE = environment(PYTHONPATH=str(Path(os.environ["AGENTBUS_RELEASED"], "9c994d1a")))
PROGRAM = """
import sys, agentbus
from agentbus.blackboard import Blackboard
from agentbus.membership import Membership

board = Blackboard()

class Till(agentbus.Agent):
    @agentbus.on_start
    async def sell(self, ctx):
        board.seat().add("sold", 1000)

    @agentbus.every(0.2)
    async def show(self, ctx):
        print(f"sold {board.seat().count('sold')}, malformed {board.status().malformed}", flush=True)

agentbus.run(Membership(), board, Till(), url=sys.argv[1], name="old")
"""


async def test_an_old_board_counts_reused_ids_exactly(tmp_path):
    steady = Blackboard()
    writers = []
    server = NatsServer(tmp_path).start()
    try:
        async with (
            python("-c", PROGRAM, server.url, cwd=tmp_path, env=RELEASE) as old,
            Node(server.url, name="steady", agents=[Membership(), steady]),
        ):
            while len(writers) - len(set(writers)) < 2:
                assert len(writers) < 15, "the ids are not reused"
                board = Blackboard()
                async with Node(server.url, name=f"new-{len(writers)}", agents=[Membership(), board]):
                    board.seat().add("sold")
                    await until(lambda: steady.seat().count("sold") == 1001 + 2 * len(writers), within_s=90)
                    board.seat().add("sold")
                writers.append(board.machine.actor)
            await line_with(old.stdout, f"sold {1000 + 2 * len(writers)}, malformed 0")
    finally:
        server.stop(kill=True)

"""Temporary MySQL and MongoDB servers on loopback, which can be stopped and started again."""

import os
import socket
import subprocess
import time
from contextlib import suppress

from harness.nats_server import free_port

START_S = 120.0


class Server:
    """A server process. `command` returns its arguments for a port."""

    def __init__(self, folder, command):
        self.port = free_port()
        self._log = folder / "server.log"
        self._command = command(self.port)
        self._process = None

    def start(self):
        if self._process is not None:
            return
        with self._log.open("a") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)
        deadline_s = time.monotonic() + START_S
        while not self._accepts_connections():
            assert self._process.poll() is None, self._log.read_text()
            assert time.monotonic() < deadline_s, self._log.read_text()
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(0.1)

    def _accepts_connections(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None


def mysql_server(folder):
    """Create a server whose user ``root`` has no password."""
    program = ["mysqld", "--no-defaults", f"--datadir={folder}/data", "--performance-schema=OFF"]
    if os.geteuid() == 0:
        program.append("--user=root")
    subprocess.run([*program, "--initialize-insecure"], check=True, capture_output=True, timeout=START_S)
    addresses = ["--bind-address=127.0.0.1", "--mysqlx=OFF", f"--socket={folder}/socket"]
    return Server(folder, lambda port: [*program, *addresses, f"--port={port}"])


def mongodb_server(folder):
    """Create a member of a replica set, which has no primary until it is initiated."""
    program = ["mongod", f"--dbpath={folder}", "--replSet=shop", "--bind_ip=127.0.0.1", "--nounixsocket"]
    return Server(folder, lambda port: [*program, f"--port={port}"])

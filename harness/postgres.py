"""Run a temporary PostgreSQL server that can be stopped and started again. Its programs must be on PATH."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

from .nats_server import free_port

PASSWORD = "benchmark"


class Postgres:
    """One server, which listens on a loopback port and on a Unix socket in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.data = folder / "data"
        self.port = free_port()
        self._user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.

    def url(self, scheme: str = "postgresql", password: str = PASSWORD) -> str:
        return f"{scheme}://postgres:{password}@127.0.0.1:{self.port}/postgres"

    @property
    def pid(self) -> int:
        """The id of the running server's main process."""
        return int((self.data / "postmaster.pid").read_text().split()[0])

    def create(self) -> None:
        password = self.folder / "password"
        password.write_text(PASSWORD)
        if self._user is not None:
            shutil.chown(self.folder, self._user)
            shutil.chown(password, self._user)
        login = ("--username=postgres", "--auth=scram-sha-256", f"--pwfile={password}")
        self._run("initdb", *login, "--locale=C", "--encoding=UTF8", "--no-sync")

    def start(self, options: str = "") -> None:
        addresses = f"-h 127.0.0.1 -p {self.port} -k '{self.folder}'"
        self._run("pg_ctl", "start", "--log=postgres.log", f"--options={addresses} {options}")

    def stop(self, mode: Literal["smart", "fast", "immediate"] = "fast") -> None:
        """Stop the server if it runs. A smart shutdown lasts until the clients have left, so it is not awaited."""
        if (self.data / "postmaster.pid").exists():
            self._run("pg_ctl", "stop", f"--mode={mode}", "--no-wait" if mode == "smart" else "--wait")

    def _run(self, program: str, *arguments: str) -> None:
        path = shutil.which(program)
        if path is None:
            raise RuntimeError(f"{program} is missing. Install PostgreSQL, and put its programs on PATH.")
        command = [path, f"--pgdata={self.data}", *arguments]
        subprocess.run(command, user=self._user, cwd=self.folder, stdout=subprocess.DEVNULL, check=True, timeout=120)


@contextmanager
def running_postgres() -> Generator[Postgres]:
    """Create and start a server, and delete it afterwards."""
    with tempfile.TemporaryDirectory() as folder:
        server = Postgres(Path(folder))
        server.create()
        try:
            server.start()
            yield server
        finally:
            server.stop("immediate")

"""Run programs and commands with an earlier release, which ``make released`` has installed.

Each check follows the upgrade guide. A release writes its data and ends, and only then does this version start.
"""

import json
import os
import subprocess
import sys
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from types import SimpleNamespace

from agentbus.cli.commands._realm._folder_migration import MigratingFolder
from harness.realm_servers import World
from tests.cli.commands import ROOT, environment, line_with, python

from .format5 import command


def source_of(commit):
    """Return the folder that contains a release's package. A version number can belong to two releases."""
    return Path(os.environ["AGENTBUS_RELEASED"], commit)


def release_variables(source):
    """Return the variables of a process that imports agentbus from `source`, and the tests from this checkout."""
    return {
        "PYTHONPATH": os.pathsep.join(map(str, (source, ROOT, Path(__file__).with_name("stand_ins")))),
        "ECC_BACKEND_CLASS": "eth_keys.backends.NativeECCBackend",  # Otherwise, eth-keys would use the stand-in.
    }


def environment_of(source):
    """Return the whole environment of such a process."""
    return environment(**release_variables(source), AGENTBUS_HOME=os.environ["AGENTBUS_HOME"])


def run(source, *arguments):
    """Run Python in the working directory, and return its output."""
    options = {"env": environment_of(source), "text": True, "timeout": 300}
    return subprocess.check_output([sys.executable, *arguments], **options)


def run_command(source, line):
    """Run a command of agentbus, and return the JSON records that it prints."""
    return [json.loads(record) for record in run(source, "-m", "agentbus", *line.split(), "--json").splitlines()]


def run_writer(source, module, *arguments):
    """Run a program that ends with `facts.finish`, and return the facts that it has saved."""
    run(source, "-m", module.__name__, *arguments)
    stored = SimpleNamespace(**json.loads(Path("stored.json").read_text()))
    assert stored.source == str(source)
    return stored


@asynccontextmanager
async def serving(source, *arguments):
    """Run a program that prints "ready", and that stops when its input is closed. Yield its output."""
    options = {"env": environment_of(source), "stdin": subprocess.PIPE, "stderr": None}
    async with python(*arguments, cwd=Path.cwd(), **options) as process:
        await line_with(process.stdout, "ready")
        yield process.stdout
        process.stdin.close()
        assert await process.wait() == 0


class ReleasedRealm:
    """The server of a realm with identities, which a release creates in the folder ``realm``."""

    def __init__(self):
        self._world = World(Path("unused").absolute())
        self.port = self._world.port
        self.url = f"nats://127.0.0.1:{self.port}"

    @contextmanager
    def server(self):
        self._world.realm = MigratingFolder(Path("realm").absolute())
        self._world.start()
        try:
            yield
        finally:
            self._world.stop()

    def enroller(self):
        return self._world.enroller()

    @asynccontextmanager
    async def upgraded(self):
        """Migrate the realm, and run this version's enroller. The release's nodes must have stopped."""
        await command("realm push realm")
        async with self.enroller():
            yield

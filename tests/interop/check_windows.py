"""The wheel on CPython for Windows, under Wine. Run with `make interop-windows`.

The tests in the folder `windows` run inside that Python. This file installs the wheel, and starts what needs Linux.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import zipfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness.nats_server import free_cluster_port
from tests.docs.test_tutorial import wait_for
from tests.wheel import ROOT, build

WINE = ROOT / ".venv-windows"
# pip is slow under Wine, so the wheel is unpacked on Linux, and pip only creates agentbus.exe.
CREATE_VENV = """
import os, sys, venv
from pip._vendor.distlib.scripts import ScriptMaker

venv.create(sys.argv[1], system_site_packages=True)
scripts = ScriptMaker(None, os.path.abspath(f"{sys.argv[1]}/Scripts"))
scripts.executable = '"{}"'.format(os.path.join(scripts.target_dir, "python.exe"))
scripts.make("agentbus = agentbus.cli:main")
"""


def wine(folder: Path, *command: str | Path, **variables: str) -> None:
    """Run a program. Its output passes through a pipe, because Python cannot use a Linux file as its output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PY", "PIP", "AGENTBUS"))}
    done = subprocess.run(
        [WINE / "wine", *command],
        cwd=folder,
        env=environment | variables,
        input=b"",
        umask=0o022,
        capture_output=True,
        check=False,
    )
    sys.stdout.write((done.stdout + done.stderr).decode(errors="replace"))
    assert done.returncode == 0


@contextmanager
def secure_server(folder: Path) -> Generator[str]:
    """Run the server of a secure realm on Linux, and yield its join token."""
    agentbus, port, log = [sys.executable, "-m", "agentbus"], str(free_cluster_port(1)), folder / "server.log"
    options = {"cwd": folder, "env": os.environ | {"AGENTBUS_HOME": str(folder / "home")}}
    init = [*agentbus, "realm", "init", "prod", "--host", "127.0.0.1", "--listen", "127.0.0.1", "--port", port]
    token = json.loads(subprocess.check_output([*init, "--agent", "*", "--json"], **options))["join_token"]
    serve = [*agentbus, "server", "prod/127.0.0.1.server", "--json"]
    with log.open("w") as output, subprocess.Popen(serve, stdout=output, **options) as server:
        try:
            wait_for(log.read_text, timeout_s=120)
            yield token
        finally:
            server.terminate()


@pytest.fixture(autouse=True)
def no_programs_left() -> Generator[None]:
    yield
    subprocess.run(["wineserver", "--kill"], env=os.environ | {"WINEPREFIX": str(WINE / "drive")}, check=False)


@pytest.mark.timeout(1800)
def test_the_first_hour_works_on_windows(tmp_path: Path) -> None:
    venv = tmp_path / "my envirönment"
    python = venv / "Scripts" / "python.exe"
    with zipfile.ZipFile(build(tmp_path)) as wheel:
        wheel.extractall(venv / "Lib" / "site-packages")
    wine(tmp_path, WINE / "python" / "python.exe", "-c", CREATE_VENV, venv.name)
    tests = [f"Z:{ROOT}/tests/interop/windows", "--basetemp=tests", "-k", os.environ.get("WINDOWS_TESTS", "")]
    with secure_server(tmp_path) as token:
        wine(tmp_path, python, "-m", "pytest", *tests, REALM_TOKEN=token, REALM_FOLDER=f"Z:{tmp_path}/prod")

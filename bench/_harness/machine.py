"""Describes the machine, the interpreters and the package versions of a run."""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys
from collections.abc import Callable
from datetime import UTC, datetime
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

from .broker import server_version
from .frame import NotInstalled
from .processes import ROOT

OURS = ("agentbus-network", "nats-py", "protobuf", "uvloop", "structlog", "hdrhistogram")
PEERS = ("faststream", "pydantic", "pykka", "autogen-core", "nats-py", "protobuf", "uvloop")
REMEDY = "python -m venv .venv-peers && .venv-peers/bin/pip install -e '.[bench-peers]'"
CLIENTS = ("nats-py", "nats-core", "natsio")
CLIENTS_REMEDY = "run make bench"
ASK = (
    "import importlib.metadata as m, json, platform, sys\n"
    "def v(n):\n"
    "    try: return m.version(n)\n"
    "    except m.PackageNotFoundError: return None\n"
    "print(json.dumps({'python': platform.python_version(), **{n: v(n) for n in sys.argv[1:]}}))"
)


def peers_python() -> str:
    """The interpreter that has the peers: ``BENCH_PEERS_PYTHON``, or ``.venv-peers``, or this one."""
    beside = ROOT / ".venv-peers" / "bin" / "python"
    return os.environ.get("BENCH_PEERS_PYTHON") or (str(beside) if beside.exists() else sys.executable)


@cache
def peers_versions() -> dict[str, str | None]:
    """Return the versions in the peers' interpreter, with None for a missing package. Raises `NotInstalled`."""
    return _versions_in(peers_python(), PEERS, REMEDY)


def _versions_in(python: str, distributions: tuple[str, ...], remedy: str) -> dict[str, str | None]:
    try:
        said = subprocess.run(
            [python, "-c", ASK, *distributions], capture_output=True, text=True, timeout=30, check=True
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        raise NotInstalled(f"{python} does not run ({error}): {remedy}") from None
    return json.loads(said)


def clients_python() -> str:
    """Return the interpreter for the comparisons with NATS clients, which is ``.venv-clients`` or the current one."""
    folder = ROOT / ".venv-clients"
    return str(folder / "bin" / "python") if (folder / ".ready").exists() else sys.executable


@cache
def clients_versions() -> dict[str, str | None]:
    """Like `peers_versions`, for `clients_python`."""
    return _versions_in(clients_python(), CLIENTS, CLIENTS_REMEDY)


def python_with_client(client: str) -> str:
    """The interpreter for agentbus or for one of `CLIENTS`. Raises `NotInstalled`, with the remedy."""
    if client in CLIENTS and clients_versions()[client] is None:
        raise NotInstalled(f"{client} is not installed: {CLIENTS_REMEDY}")
    return clients_python()


def python_with(distribution: str) -> str:
    """The interpreter that has a peer. Raises `NotInstalled`, with the remedy."""
    if peers_versions().get(distribution) is None:
        raise NotInstalled(f"{distribution} is not installed: {REMEDY}")
    return peers_python()


def description() -> dict[str, Any]:
    """Return the facts about the machine and the software that are reported with the results."""
    return {
        "when": datetime.now(UTC).isoformat(timespec="seconds"),
        "machine": _processor(),
        "cores": os.cpu_count(),
        "load average before": round(os.getloadavg()[0], 2),
        "system": f"{platform.system()} {platform.release()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "nats-server": server_version(),
        "versions": {name: _version(name) for name in OURS},
        "peers": _quietly(peers_versions),
        "clients": _quietly(clients_versions),
    }


def busy(told: dict[str, Any]) -> bool:
    """Return whether other programs were using the machine, which makes the numbers preliminary."""
    return float(told["load average before"]) > 0.25 * float(told["cores"] or 1)


def _processor() -> str:
    info = Path("/proc/cpuinfo")
    lines = info.read_text().splitlines() if info.exists() else []
    names = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return next(names, platform.processor() or platform.machine())


def _version(name: str) -> str | None:
    try:
        return version(name)
    except PackageNotFoundError:
        return None


def _quietly(ask: Callable[[], dict[str, str | None]]) -> dict[str, str | None]:
    try:
        return ask()
    except NotInstalled as missing:
        return {"missing": str(missing)}

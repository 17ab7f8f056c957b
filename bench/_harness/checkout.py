"""The source of an earlier version, for benchmarks that compare two versions of agentbus."""

from __future__ import annotations

import subprocess
from pathlib import Path

from .processes import ROOT

RELEASES = {
    "0.1.0-first": "53957e3",
    "0.1.0": "423dd8fd",
    "0.2.0-first": "ea65d06c",
    "0.2.0": "abe12dce",
    "0.3.0": "f4ffef15",
    "0.4.0": "9c994d1a",
    "0.5.0": "e9b7e353",
}
"""The commit of each release. If a version was released twice, its plain number means the second release."""


def extract(version: str, folder: Path) -> None:
    """Write the package `agentbus` into `folder`. `version` is a key of `RELEASES`, or any revision that git knows."""
    commit = RELEASES.get(version, version)
    archive = subprocess.run(["git", "archive", commit, "agentbus"], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)

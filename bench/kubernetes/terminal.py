"""The operator's computer, which reaches the pods only through kubectl."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from .._harness.processes import ROOT
from .container import TOOLS
from .control_plane import KUBECONFIG

EXAMPLE = ROOT / "examples" / "deployment"
TIMEOUT_S = 900.0


def procedures(page: str) -> dict[str, str]:
    """Return the commands of a page as scripts, by their third-level headings."""
    sections = re.findall(r"^### (.*?)\n(.*?)(?=^#|\Z)", page, re.MULTILINE | re.DOTALL)
    scripts = {title: "\n".join(re.findall(r"^\$ (.*)", text, re.MULTILINE)) for title, text in sections}
    return {title: script for title, script in scripts.items() if script}


class Terminal:
    """Runs commands in a copy of the example's folder.

    Attributes:
        shell: A program that runs its arguments, or an interactive shell, on the operator's computer.
        followed: The headings of the procedures that have succeeded.
    """

    def __init__(self, folder: Path) -> None:
        self.shell = folder / "shell"
        self.files = folder / "deployment"
        self.logs = folder / "logs"
        self.procedures = procedures((EXAMPLE / "README.md").read_text())
        self.followed: set[str] = set()
        self._folder = folder

    def create(self, outer_pid: int) -> None:
        """Write the files. Other terminals see this process as `outer_pid`."""
        shutil.copytree(EXAMPLE, self.files)
        self.logs.mkdir()
        variables = [
            f"PATH={Path(__file__).parent / 'bin'}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            f"PYTHONPATH={ROOT}",
            f"HOME={self._folder}",
            f"KUBECONFIG={KUBECONFIG}",
            f"REAL_KUBECTL={TOOLS / 'programs/bin/kubectl'}",
            f"POD_LOGS={self.logs}",
        ]
        environment = shlex.join(["env", "--ignore-environment", f"--chdir={self.files}", *variables])
        self.shell.write_text(
            "#!/bin/sh\n"
            f'[ -e /run/netns/operator ] || enter="nsenter --target {outer_pid} --mount --pid"\n'
            f'exec $enter nsenter --net=/run/netns/operator {environment} TERM="$TERM" "${{@:-bash}}"\n'
        )
        self.shell.chmod(0o700)

    def run(self, script: str) -> None:
        """Run commands, and append them with their output to terminal.log. Raises if one of them fails."""
        with (self._folder / "terminal.log").open("a") as log:
            command = [self.shell, "bash", "-evo", "pipefail", "-c", script]
            subprocess.run(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=TIMEOUT_S, check=True)

    def output(self, command: str) -> str:
        """Return all that a command prints, even if it fails."""
        words = [self.shell, "bash", "-c", command]
        done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        return done.stdout + done.stderr

    def follow(self, heading: str, *, background: bool = False) -> None:
        """Run a procedure of the example's page as it is written. In the background, a failure does not end it."""
        print(f"{heading} ...", flush=True)
        script = self.procedures[heading]
        self.run(f"set +e; {script} &" if background else script)
        self.followed.add(heading)

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.files / name).read_text()
        if old not in text:
            raise ValueError(f"{name} does not contain {old!r}")
        (self.files / name).write_text(text.replace(old, new))

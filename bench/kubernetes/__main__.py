"""Run the Kubernetes example, and follow its page under load. `make kubernetes` builds the image first.

The program needs root. It runs in its own network, mount and PID namespaces, so all pods and volumes end with it. The
logs stay in the folder that it prints. examples/deployment/README.md lists what is real, and what is imitated.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

from . import control_plane, kubelet, network
from .container import TOOLS
from .scenario import Scenario
from .terminal import Terminal


def enter_namespaces() -> int:
    """Restart this program as PID 1 of new namespaces. There, return the process id that it has outside."""
    outer_pid = int(Path("/proc/self").readlink().name)
    if os.getpid() != 1 or outer_pid == 1:
        os.execvp("unshare", ["unshare", "--net", "--mount", "--pid", "--kill-child", *sys.orig_argv])
    subprocess.run(["mount", "-t", "proc", "proc", "/proc"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: sys.exit(128 + received))
    os.umask(0o022)
    return outer_pid


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.kubernetes", description=__doc__)
    parser.add_argument(
        "--keep",
        nargs="?",
        const="installed",
        choices=("installed", "empty"),
        help="measure nothing, and keep a cluster running for your own commands (default: with the example installed)",
    )
    arguments = parser.parse_args()
    if os.geteuid() or not (TOOLS / "rootfs").exists():
        parser.error("this program needs root and the image. Run `make kubernetes` as root")
    outer_pid = enter_namespaces()
    fcntl.flock(os.open(TOOLS / "image.json", os.O_RDONLY), fcntl.LOCK_SH)  # A build must not replace the image now.
    folder = Path(tempfile.mkdtemp(prefix="agentbus-kubernetes-"))
    print(f"The logs are in {folder}. To end the cluster, press Ctrl-C, or run: kill {outer_pid}", flush=True)
    terminal = Terminal(folder)
    terminal.create(outer_pid)
    network.create()
    api = control_plane.start(TOOLS / "programs" / "bin", folder)
    node = threading.Thread(target=kubelet.run, args=(api, terminal.logs), daemon=True)
    node.start()
    if arguments.keep:
        if arguments.keep == "installed":
            terminal.follow("Install")
        print(f"The cluster is running. To use kubectl and agentbus, run: {terminal.shell} [COMMAND]", flush=True)
        node.join()
        return 1  # The kubelet ends only after an error.
    scenario = Scenario(terminal)
    scenario.run()
    return 1 if scenario.missed else 0


if __name__ == "__main__":
    sys.exit(main())

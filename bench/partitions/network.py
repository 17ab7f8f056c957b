"""Network namespaces that are joined by a bridge, and firewall rules that drop packets between them.

The bridge is in a namespace of its own and leads nowhere else, so no packet reaches the machine's real network.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Self

from agentbus.transports.embedded._server_guardian import die_with_parent

SERVERS = ("s1", "s2", "s3")
AGENTS = ("a1", "a2", "a3")
"""A host has two places, one for its server and one for its agents, so that a fault can separate the two."""
CONSOLE = "console"
"""The place of the operator's process, which no fault affects."""
ADDRESSES = {place: f"10.77.0.{number}" for number, place in enumerate((*SERVERS, *AGENTS, CONSOLE), start=11)}
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_SWITCH = "switch"
_COMMAND_S = 60.0

Direction = tuple[str, str]
"""The sending place and the receiving place."""


class RunFailed(Exception):
    """The run could not be carried out, so it says nothing about the promises."""


def require_tools() -> None:
    """Raise `RunFailed` unless this process can create namespaces and firewall rules."""
    if sys.platform != "linux" or os.geteuid() != 0:
        raise RunFailed("this benchmark creates network namespaces. Run it as root on Linux.")
    if missing := [tool for tool in ("ip", "ss", "nft") if shutil.which(tool) is None]:
        raise RunFailed(f"cannot find {', '.join(missing)}. Install the packages iproute2 and nftables.")


class Network:
    """A context manager that creates the namespaces. At its end, it kills their processes and removes them."""

    def __init__(self) -> None:
        self._prefix = f"agentbus-{os.getpid()}-{secrets.token_hex(2)}-"
        self._created: list[str] = []
        self._processes: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        try:
            self._create(_SWITCH, "link add bridge0 type bridge", "link set bridge0 up")
            for place, address in ADDRESSES.items():
                cable = f"link add eth0 type veth peer name to-{place} netns {self._prefix}{_SWITCH}"
                self._create(place, cable, f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up")
                self._run(_SWITCH, "ip", "link", "set", f"to-{place}", "master", "bridge0", "up")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        # A second Ctrl-C must wait, or it would leave namespaces behind. The child processes inherit the mask.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        try:
            for process in self._processes:
                process.kill()
                process.communicate()
            for place in self._created:
                subprocess.run(["ip", "netns", "delete", self._prefix + place], check=False, capture_output=True)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def start(self, place: str, command: Sequence[str | Path], *, cwd: Path, log: Path) -> subprocess.Popen[bytes]:
        """Start a program with a pipe as its standard input. The kernel kills it if this process dies."""
        with log.open("ab") as output:
            process = subprocess.Popen(
                ["ip", "netns", "exec", self._prefix + place, *command],
                cwd=cwd,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
                preexec_fn=partial(die_with_parent, os.getpid()),  # noqa: PLW1509 - the runner has no threads
            )
        self._processes.append(process)
        return process

    def drop(self, directions: Iterable[Direction], percent: int = 100) -> None:
        """Silently drop packets on arrival. This replaces all earlier rules."""
        share = "" if percent == 100 else f"numgen random mod 100 < {percent}"
        rules = [(receiver, f"ip saddr {ADDRESSES[sender]} {share} drop") for sender, receiver in directions]
        self._install(rules)

    def refuse(self, directions: Iterable[Direction]) -> None:
        """Reset the senders' TCP connections, both open and new ones. This replaces all earlier rules."""
        reset = "meta l4proto tcp reject with tcp reset"
        self._install([(receiver, f"ip saddr {ADDRESSES[sender]} {reset}") for sender, receiver in directions])

    def heal(self) -> None:
        """Remove all rules."""
        self._install([])

    def peers(self, place: str) -> set[str]:
        """Return the places to which a place has an established TCP connection."""
        addresses = {remote.rpartition(":")[0] for _local, remote in self._connections(place)}
        return {other for other, address in ADDRESSES.items() if address in addresses}

    def shared_connections(self, first: str, second: str) -> int:
        """Count the TCP connections between two places that both ends consider established."""
        return len(self._connections(first) & {(remote, local) for local, remote in self._connections(second)})

    def _connections(self, place: str) -> set[tuple[str, str]]:
        """Return the local and the remote ``ADDRESS:PORT`` of each established TCP connection."""
        text = self._run(place, "ss", "-Htn", "state", "established")
        rows = [re.findall(r"(\d+\.\d+\.\d+\.\d+)]?(:\d+)", line) for line in text.splitlines()]
        return {("".join(local), "".join(remote)) for local, remote in rows}  # an address may be mapped to IPv6

    def _install(self, rules: Sequence[tuple[str, str]]) -> None:
        for place in (*SERVERS, *AGENTS):
            own = "".join(f"{rule}\n" for where, rule in rules if where == place)
            chain = f"chain faults {{\ntype filter hook input priority 0\n{own}}}"
            self._run(place, "nft", "-f", "-", script=f"flush ruleset\ntable ip faults {{\n{chain}\n}}\n")

    def _create(self, place: str, *ip_commands: str) -> None:
        self._created.append(place)
        _execute(["ip", "netns", "add", self._prefix + place])
        self._run(place, "ip", "-batch", "-", script="\n".join(ip_commands))

    def _run(self, place: str, *command: str, script: str = "") -> str:
        return _execute(["ip", "netns", "exec", self._prefix + place, *command], script)


def _execute(command: Sequence[str], script: str = "") -> str:
    done = subprocess.run(command, input=script, capture_output=True, text=True, timeout=_COMMAND_S, check=False)
    if done.returncode:
        raise RunFailed(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
    return done.stdout

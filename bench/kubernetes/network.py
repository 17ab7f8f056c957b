"""The cluster's network. It exists only inside the namespaces of this program, and has no route to the outside."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from pathlib import Path

NODE = "10.88.0.1"
"""The address of the API server and the kubelet."""
HOSTS = Path("/run/hosts")
"""The pods' /etc/hosts, which replaces the cluster's DNS."""


def _ip(*commands: str) -> None:
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)


def create() -> None:
    """Create the pods' bridge, and the network of the operator, who can reach the node but no pod."""
    _ip(
        "link set lo up",
        "link add pods address 02:00:00:00:00:01 up type bridge",  # Otherwise the address changes with the pods.
        f"address add {NODE}/16 dev pods",
    )
    attach("operator", f"10.88.0.2 peer {NODE}")
    HOSTS.touch()


def attach(name: str, address: str) -> None:
    """Create a network namespace on the bridge."""
    _ip(
        f"netns add {name}",
        f"link add {name} master pods up type veth peer eth0 netns {name}",
        f"-netns {name} address add {address} dev eth0",
        f"-netns {name} link set eth0 up",
        f"-netns {name} link set lo up",
    )


def detach(name: str) -> None:
    _ip(f"link delete {name}", f"netns delete {name}")


def publish_names(records: Iterable[tuple[str, str]]) -> None:
    """Replace the pairs of address and name. The file is never truncated, because a pod may be reading it."""
    text = "".join(f"{address} {name}\n" for address, name in [("127.0.0.1", "localhost"), *records])
    with HOSTS.open("r+") as file:
        file.write(text.ljust(4096, "\n"))

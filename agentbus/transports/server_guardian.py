"""The process that owns the embedded nats-server."""

# ruff: noqa: F405
import sys

from .embedded._server_guardian import *  # noqa: F403

__all__ = [
    "Guardian",
    "GuardianError",
    "die_with_parent",
    "free_port",
    "last_port",
    "launch",
    "listen_once",
    "log_tail",
    "main",
    "reachable",
    "try_lock",
    "write_private",
]

if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))

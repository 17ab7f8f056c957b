"""Keep nodes away from the partial data of a restore that is running or was interrupted.

A restore marks its streams in their metadata. A node with an identity may not list the streams, so it checks two
*sentinel* streams that it may read. There are two, because a stream does not exist while its snapshot is uploaded.
"""

from __future__ import annotations

from ..errors import ConfigurationError

RESTORING = "agentbus-restoring"
"""The key of the backup's id in the metadata of a stream."""


class PartialRestore(ConfigurationError):
    """A restore of the realm is incomplete."""


def sentinels(realm: str) -> tuple[str, str]:
    """Return the names of two streams. At least one of them is marked from the start of a restore to its end."""
    return f"agentbus_{realm}_seen", f"agentbus_{realm}_log"


def partial_restore(realm: str) -> PartialRestore:
    """Return the error for a realm whose restore is incomplete."""
    return PartialRestore(
        f"realm {realm!r} has only part of its data, because a restore from a backup is still running or was "
        "interrupted. Wait for it to finish, or run the same `agentbus restore` command again."
    )

"""Find the realm of a join token whose file was deleted after use, so that its nodes can restart.

Identities are stored in a folder for each realm, and only the token names the realm. A node must not start in another
realm because of a mistyped path. Each use of a token therefore leaves an empty marker in the realm's folder, which is
named after the token's path. A stored folder may lack the marker, and is then used if it is the only candidate.
"""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from ..errors import ConfigurationError
from ._credentials import Credentials, RealmFile
from ._state_folder import all_identity_folders, identity_folder

_MARKER = "joined-"


@dataclass(frozen=True, slots=True, repr=False)
class RemovedToken:
    """Takes the place of a `JoinToken`, but cannot enroll a node.

    Attributes:
        path: The absolute path of the token's file.
        joiner: A stored identity, which provides the realm's name and addresses.
    """

    path: str
    joiner: Credentials

    def encode(self) -> str:
        """Return the value of ``AGENTBUS_JOIN`` for a child process."""
        return self.path


def record_token_use(realm: RealmFile, path: str) -> None:
    """Record that the token in a file belongs to a realm. `path` is empty for a token without a file."""
    with suppress(OSError, ConfigurationError):  # The enrolment reports a folder that cannot be written.
        (identity_folder(realm) / _marker(path)).touch(0o600)


def find_removed_token(path: str) -> RemovedToken | None:
    """Return a substitute for the token that was last read from a file, or None if its realm is unknown."""
    folders = all_identity_folders()
    if marked := [folder for folder in folders if (folder / _marker(path)).exists()]:
        folders = [max(marked, key=lambda folder: (folder / _marker(path)).stat().st_mtime_ns)]
    else:
        folders = [folder for folder in folders if not any(folder.glob(f"{_MARKER}*"))]
    found = [held for folder in folders if (held := _joined_identity(folder)) is not None]
    return RemovedToken(os.path.abspath(path), found[0]) if len(found) == 1 else None


def _marker(path: str) -> str:
    return _MARKER + sha256(os.fsencode(path and os.path.abspath(path))).hexdigest()[:16]


def _joined_identity(folder: Path) -> Credentials | None:
    for lock in sorted(folder.glob("*.lock")):  # Only the identities of joined nodes have a lock file.
        with suppress(ConfigurationError):
            return Credentials.load(lock.with_suffix(".id"))
    return None

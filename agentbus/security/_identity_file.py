"""Read and write an identity file, which may be a read-only mounted secret.

If the file cannot be written, renewed credentials go into a copy in `identity_folder`, or else stay in memory. A reader
uses the copy only if it has the same key as the file and is newer, so that a replaced secret takes effect.

Rotations and revocations since the enrolment are stored in `identity_folder` too, so that a node that restarts while no
enroller is reachable does not forget them. In the identity file, they could overwrite another program's renewal.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from ..errors import ConfigurationError
from ..observability._loggers import get_logger
from ._credentials import Credentials, read_secret, write_secret
from ._nkeys import Kind, public_nkey
from ._realm_keys import CurrentKeys
from ._state_folder import existing_identity_folders, identity_folder


class IdentityFile:
    """An identity file and its renewed copy.

    Args:
        path: The file.
        credentials: Any credentials of the identity. They provide the names of the realm and the node.

    Attributes:
        outdated: Whether newer credentials than those in the file have been stored in a copy, or in memory.
    """

    def __init__(self, path: Path, credentials: Credentials) -> None:
        self._path = path
        self._realm, self._node = credentials.realm, credentials.enrolled.node
        self._copy_name = f"{self._node}.renewed.id"
        self._keys_name = f"{self._node}.keys.json"
        self._versions: list[tuple[int, int] | None] | None = None
        self._warned = False
        self.outdated = False

    def load(self) -> Credentials:
        """Return the newest credentials for the key in the file. Raises as `Credentials.load`."""
        newest = Credentials.load(self._path)
        for path in self._copies():
            with suppress(ConfigurationError):
                copy = Credentials.load(path)
                if copy.pair == newest.pair and issue_times(copy) > issue_times(newest):
                    newest, self.outdated = copy, True
        return newest

    def outdated_issuer(self, now_s: float) -> str:
        """Return the issuer of a read-only file that a restart without the renewed copy would use, if there is one."""
        with suppress(ConfigurationError):
            if self.outdated and ((held := Credentials.load(self._path)).asking or held).enrolled.expires_s > now_s:
                return public_nkey(held.enrolled.issuer, Kind.ACCOUNT)
        return ""

    def changed(self) -> bool:
        """Return whether another program has replaced the file or its copy since the last call."""
        previous, self._versions = self._versions, self._current_versions()
        return previous != self._versions

    def can_store(self) -> bool:
        """Return whether other processes will be able to read the credentials that `save` stores."""
        with suppress(ConfigurationError):
            return os.access(self._path.resolve().parent, os.W_OK) or identity_folder(self._realm).exists()
        return False

    def save(self, credentials: Credentials) -> None:
        """Write the file, or else its copy. The first time that the file cannot be written, log a warning."""
        try:
            credentials.save(self._path.resolve())  # A symbolic link must stay, because its target may be replaced.
        except ConfigurationError as error:
            self.outdated, location = True, "memory"
            with suppress(ConfigurationError):
                copy = identity_folder(self._realm) / self._copy_name
                credentials.save(copy)
                location = str(copy)
            self.warn_once(str(error), location)
            if self._versions is not None:  # The file itself may have been replaced since the last check.
                self._versions[1:] = self._current_versions()[1:]
        else:
            self.outdated = False
            self._versions = self._current_versions()

    def with_stored_keys(self, keys: CurrentKeys) -> CurrentKeys:
        """Add the keys that `save_keys` has stored. A missing or damaged file adds nothing."""
        for folder in existing_identity_folders(self._realm):
            with suppress(ConfigurationError, KeyError, TypeError, ValueError, AttributeError):
                keys = keys.merged(CurrentKeys.of_json(json.loads(read_secret(folder / self._keys_name, ""))))
        return keys

    def save_keys(self, keys: CurrentKeys) -> None:
        """Store the realm's keys, if a folder is writable."""
        with suppress(ConfigurationError):
            text = json.dumps(self.with_stored_keys(keys).as_json())
            write_secret(identity_folder(self._realm) / self._keys_name, text)

    def warn_once(self, why: str, location: str) -> None:
        """Log that renewed credentials are stored at `location` instead of in the file."""
        if not self._warned:
            self._warned = True
            get_logger("agentbus.identity", node=self._node).warning(
                "the identity file is read-only, so the renewed identity is stored elsewhere",
                why=why,
                stored_in=location,
                remedy="Set AGENTBUS_HOME to a folder that survives restarts, or start the node with AGENTBUS_JOIN.",
            )

    def _copies(self) -> list[Path]:
        return [folder / self._copy_name for folder in existing_identity_folders(self._realm)]

    def _current_versions(self) -> list[tuple[int, int] | None]:
        return [_version(path) for path in (self._path, *self._copies())]


def issue_times(credentials: Credentials) -> tuple[int, int]:
    """Return the times of the enrolment and of the realm's data, by which credentials are ordered."""
    return credentials.enrolled.issued_s, credentials.realm.issued_s


def _version(path: Path) -> tuple[int, int] | None:
    """Return a value that changes whenever the file, or the target of a symbolic link, is replaced."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_mtime_ns, status.st_ino

"""Read the statement and the public signing keys that an enroller's `KeyRelay` sends."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from ...errors import AgentBusError
from ..realm._record_files import RECORDS, file_stamp
from ._shared_register import SharedRegister


class KeySource:
    """Reads the files only after a change, because it is called several times a second."""

    def __init__(self, folder: Path, storage: SharedRegister) -> None:
        names = (RECORDS, *(f"roles/{role}.nk" for role in storage.state.public.roles))
        self._paths = [folder / name for name in names]
        self._storage = storage
        self._version: object = None
        self._current = ("", "")

    def __call__(self) -> tuple[str, str]:
        version = (self._storage.state.public.issued_s, *map(file_stamp, self._paths))
        if version != self._version:
            realm, keys = self._storage.snapshot(), list[str]()
            for role in realm.public.roles:
                with suppress(AgentBusError):  # This enroller does not issue the role.
                    keys.append(self._storage.signing_key(role).public)
            self._current = realm.account_jwt, " ".join(keys)
            self._version = version
        return self._current

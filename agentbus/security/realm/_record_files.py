"""The files in an enroller's folder that hold records of the shared register.

The operator's commands derive ``records.json`` from ``realm.json`` and ``register.json``. An enroller saves its copy of
the register in ``register.cache.json``, so that it knows the members and revocations even if it starts without a
quorum.
"""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

from ...errors import ConfigurationError
from .._credentials import read_secret, write_secret
from .._nkeys import KeyPair
from ._identity_issuer import REENTRY_S
from ._register_records import (
    BY_HAND,
    GRANTER_KEY,
    REALM_KEY,
    UNREADABLE,
    GranterRecord,
    NodeRecord,
    RealmRecord,
    entries_of,
    opened,
    records_as_text,
    records_of_text,
    signed,
)
from ._registry_file import RegistryFile

RECORDS, CACHE = "records.json", "register.cache.json"
LATER_S = 0.001
"""A new version of a record is at least this much newer than the old version, even if the clock was set back."""


def file_stamp(path: Path) -> tuple[int, int]:
    """Return a value that changes whenever the file is replaced."""
    try:
        found = path.stat()
    except OSError:
        return 0, 0
    return found.st_mtime_ns, found.st_ino


def read_records(enroller: Path) -> dict[str, bytes]:
    """Read the operator's records. Raises `ConfigurationError`."""
    remedy = "run agentbus realm push in the realm's folder, and copy the file from there"
    text = read_secret(enroller / RECORDS, remedy)
    try:
        return records_of_text(text)
    except UNREADABLE:
        raise ConfigurationError(f"{enroller / RECORDS} is damaged: {remedy}") from None


def read_cache(enroller: Path) -> dict[str, bytes]:
    """Read an enroller's copy of the register. A missing or damaged copy is empty."""
    with suppress(*UNREADABLE):
        return records_of_text(read_secret(enroller / CACHE, ""))
    return {}


def write_records(enroller: Path, realm: RealmRecord, granter: bytes, register: RegistryFile, signer: KeyPair) -> None:
    """Sign and write the operator's records. A record keeps its time unless its content has changed."""
    now_s, old = time.time(), dict[str, bytes]()
    with suppress(*UNREADABLE):
        old = {key: opened(key, record)[1] for key, record in read_records(enroller).items()}
    chosen = GranterRecord.decode(old[GRANTER_KEY]) if GRANTER_KEY in old else GranterRecord()
    if chosen.key != granter:
        chosen = GranterRecord(granter, max(now_s, chosen.updated_s + LATER_S))
    bodies = {REALM_KEY: realm.encode(), GRANTER_KEY: chosen.encode()}
    for node in sorted({each.node for each in (*register.members, *register.tokens.values())}):
        key = BY_HAND + node
        previous = NodeRecord.decode(old[key]) if key in old else NodeRecord(entries=RegistryFile())
        record = _updated(previous, entries_of(register, node), now_s)
        if record.keep_s > now_s:
            bodies[key] = record.encode()
    write_secret(enroller / RECORDS, records_as_text({key: signed(key, body, signer) for key, body in bodies.items()}))


def _updated(previous: NodeRecord, entries: RegistryFile, now_s: float) -> NodeRecord:
    if entries == previous.entries:
        return previous
    now_s = max(now_s, previous.updated_s + LATER_S)
    ends = [
        *(each.until_s + REENTRY_S for each in entries.members),
        *(each.last_expiry_s for each in (*entries.members, *entries.former)),
        *(each.until_s for each in entries.tokens.values()),
    ]
    bound_s = previous.bound_s if entries.members == previous.entries.members else now_s
    return NodeRecord(entries=entries, bound_s=bound_s, updated_s=now_s, keep_s=max(ends))

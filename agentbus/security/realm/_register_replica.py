"""A local copy of the shared register. This module does no I/O.

The copy merges the stream, the operator's files, a cache, and the renewals that were granted without a quorum. The
newest valid version of each record wins, and `unstored` lists the records that the stream lacks. Storing those records
delivers the operator's changes, records late renewals, and repairs a stream that was restored from a backup.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from operator import ge, gt

from ...errors import ConfigurationError
from ._record_files import LATER_S
from ._register_records import (
    BY_HAND,
    GRANTER_KEY,
    NODE,
    REALM_KEY,
    UNREADABLE,
    GranterRecord,
    NodeRecord,
    RealmRecord,
    combined,
    opened,
    verified_realm,
    with_late_renewal,
)


class RegisterReplica:
    """The newest known version of each record.

    Args:
        operator: The public key of the realm's NATS operator.
        records: The operator's records, which must include the realm's record.

    Attributes:
        realm: The realm's newest settings.
        granter: The newest key that signs the grants of join tokens.
        records: The serialized records, by key.
        changes: A number that grows with each change.

    Raises:
        ConfigurationError: `records` has no valid record of the realm.
    """

    def __init__(self, operator: str, records: Mapping[str, bytes]) -> None:
        try:
            self.realm: RealmRecord = verified_realm(records[REALM_KEY], operator)
        except UNREADABLE as error:
            raise ConfigurationError(
                f"the operator's records are not valid ({error}). Run agentbus realm push"
            ) from None
        self.records = {REALM_KEY: records[REALM_KEY]}
        self.granter = GranterRecord()
        self.changes = 0
        self._operator = operator
        self._parsed: dict[str, NodeRecord] = {}
        self._stored: dict[str, bytes] = {}
        self._completed: dict[str, NodeRecord] = {}
        self.merge(records)

    def merge(self, records: Mapping[str, bytes], *, stored: bool = False) -> None:
        """Adopt newer records, and ignore invalid records. With `stored`, the records come from the stream."""
        if stored:
            self._stored.update(records)
        if REALM_KEY in records and self._merge_realm(records[REALM_KEY], stored=stored):
            # The keys that may sign have possibly changed, so all records must be checked again.
            known, self.records, self._parsed = self.records, {REALM_KEY: records[REALM_KEY]}, {}
            self.granter = GranterRecord()
            self._merge_others(known, stored=False)
            self._merge_others(self._stored, stored=True)
        self._merge_others(records, stored=stored)

    def _merge_realm(self, record: bytes, *, stored: bool) -> bool:
        with suppress(*UNREADABLE):
            if record != self.records[REALM_KEY]:
                realm = verified_realm(record, self._operator)
                new, old = realm.state.public.issued_s, self.realm.state.public.issued_s
                if new > old or (stored and new == old):
                    self.realm = realm
                    self.changes += 1
                    return True
        return False

    def _merge_others(self, records: Mapping[str, bytes], *, stored: bool) -> None:
        for key, record in records.items():
            if record != self.records.get(key):
                with suppress(*UNREADABLE):
                    if self._adopt(key, record, stored=stored):
                        self.records[key] = record
                        self.changes += 1

    def _adopt(self, key: str, record: bytes, *, stored: bool) -> bool:
        """Parse a record, and keep the result if it is newer. Raises one of `UNREADABLE`."""
        if not key.startswith(NODE):
            signer, record = opened(key, record)
            if signer not in self.realm.state.public.roles["operator"]:
                return False
        # Of two equally new records, the stream's record wins. Otherwise enrollers would overwrite each other forever.
        wins = ge if stored else gt
        if key == GRANTER_KEY and wins((granter := GranterRecord.decode(record)).updated_s, self.granter.updated_s):
            self.granter = granter
            return True
        if key.startswith((NODE, BY_HAND)):
            parsed = NodeRecord.decode(record)
            if key not in self._parsed or wins(_version(key, parsed), _version(key, self._parsed[key])):
                earlier = self._completed.pop(key, None) or self._parsed.get(key)
                self._parsed[key] = parsed
                if earlier and key.startswith(NODE):
                    self._parsed[key] = with_late_renewal(parsed, earlier)
                if self._parsed[key] != parsed:
                    self._completed[key] = self._parsed[key]
                return True
        return False

    def rewrite_completed(self) -> None:
        """Give a new version to each record that was completed from an earlier version, so that it is stored."""
        records, self._completed = self._completed, {}
        self.merge({key: replace(each, updated_s=each.updated_s + LATER_S).encode() for key, each in records.items()})

    def forget_stream(self) -> None:
        """Forget which records the stream holds, because it must be read again."""
        self._stored.clear()

    def unstored(self) -> list[str]:
        """Return the keys of the records that the stream lacks, starting with the realm's record."""
        return [key for key, record in self.records.items() if self._stored.get(key) != record]

    def expire(self, now_s: float) -> None:
        """Forget the records that the stream deletes by itself."""
        for key in [key for key, record in self._parsed.items() if record.keep_s <= now_s]:
            del self._parsed[key], self.records[key]
            self._stored.pop(key, None)

    def keep_s(self, key: str) -> float | None:
        """Return when a record may be deleted, or None if it is kept forever."""
        return self._parsed[key].keep_s if key in self._parsed else None

    def nodes(self) -> dict[str, NodeRecord]:
        """Return the effective record of each node, which includes the operator's changes."""
        found = {key.removeprefix(NODE): record for key, record in self._parsed.items() if key.startswith(NODE)}
        for key, record in self._parsed.items():
            if key.startswith(BY_HAND):
                node = key.removeprefix(BY_HAND)
                found[node] = combined(record, found[node]) if node in found else record
        return found

    def next_version(self, node: str, record: NodeRecord, now_s: float) -> bytes:
        """Serialize a node's changed record, so that it replaces the known version even if the clocks differ."""
        known = self._parsed.get(NODE + node)
        return replace(record, updated_s=max(now_s, known.updated_s + LATER_S if known else 0)).encode()


def _version(key: str, record: NodeRecord) -> tuple[float, float]:
    """A late renewal of a replaced key must not replace the record of the new key, so `bound_s` comes first."""
    return record.bound_s if key.startswith(NODE) else 0.0, record.updated_s

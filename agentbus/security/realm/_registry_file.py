"""The operator's registry file, ``register.json``, and the lock that protects files of a realm.

The file is replaced atomically and by one process at a time, so a killed process never leaves a partial change. Only
the public key of a token is stored, so a reader of the file cannot use the token. An unreadable file is an error,
because treating it as empty would make every name available.

The file holds the manual enrolments, the one-time tokens, and any members from before the realm had machine files. The
enrollers share the complete register on the servers (see `_register_records`).
"""

from __future__ import annotations

import json
import os
import time
from base64 import b64decode, b64encode
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..._support._file_operations import lock, open_file
from ...errors import Busy, ConfigurationError
from .._credentials import read_secret, write_secret
from .._enrolment_model import GATEWAY_MARK, Token, with_mark, without_mark
from ..electorate._model import Member
from ._identity_issuer import REENTERING, REENTRY_S

BOOKS = "register.json"
LOCK = "register.lock"
LOCK_S = 2.0
"""Seconds to wait for another process that uses the file."""
Counted = dict[bytes, list[tuple[float, bytes]]]
"""The counts of a quota: the admission times and newcomers of each sponsor."""
PAUSE_S = 0.005


@dataclass(slots=True)
class RegistryFile:
    """The contents of the registry file.

    Attributes:
        members: The enrolled identities.
        signed: The newest voter set, or empty before the first set.
        quotas: The counts of each quota in the enroller's policy, in the policy's order.
        tokens: The valid tokens, by public key.
        former: Members whose key is still valid, although their node now has another key.
    """

    members: tuple[Member, ...] = ()
    signed: bytes = b""
    quotas: list[Counted] = field(default_factory=list[Counted])
    tokens: dict[bytes, Token] = field(default_factory=dict[bytes, Token])
    former: tuple[Member, ...] = ()

    def follow(self, former: bytes, key: bytes) -> None:
        """Moves a sponsor's counts to its new key."""
        for counted in self.quotas:
            if former != key and former in counted:
                counted[key] = sorted([*counted.pop(former), *counted.get(key, ())])

    def usable(self, now_s: float) -> list[Member]:
        """Return the keys that can still connect or renew unless they are revoked, with the current keys first."""
        roles = (*REENTERING, "")  # A member that was recovered from a voter set has no role on record.
        found = {
            each.key: each
            for each in self.members
            if each.last_expiry_s > now_s or (each.role in roles and each.until_s + REENTRY_S > now_s)
        }
        for each in self.former:
            if each.last_expiry_s > now_s:
                found.setdefault(each.key, each)
        return [*found.values()]

    def keys_of(self, node: str) -> list[bytes]:
        """Return a node's valid keys, with the current key first."""
        return [each.key for each in (*self.members, *self.former) if each.node == node]


@contextmanager
def open_books(enroller: Path) -> Generator[RegistryFile]:
    """Lock and read the registry file in an enroller's folder. Changes are stored if the block raises no error.

    Raises:
        ConfigurationError: The file cannot be read or written.
        Busy: Another process is using the file.
    """
    with locked(enroller / LOCK, str(enroller / BOOKS), LOCK_S):
        books = read_books(enroller)
        before, members = registry_as_json(books), books.members
        yield books
        books.former = _former(books, members, time.time())
        if (after := registry_as_json(books)) != before:
            write_secret(enroller / BOOKS, json.dumps(after) + "\n")


def _former(books: RegistryFile, before: tuple[Member, ...], now_s: float) -> tuple[Member, ...]:
    """Return the members whose key is still valid, although their node now has another key."""
    present = {member.key for member in books.members}
    return tuple(each for each in (*books.former, *before) if each.key not in present and each.last_expiry_s > now_s)


def read_books(enroller: Path) -> RegistryFile:
    """Read the registry file without locking it. Raises `ConfigurationError`."""
    return read_register_file(enroller / BOOKS) if (enroller / BOOKS).exists() else RegistryFile()


def read_register_file(path: Path) -> RegistryFile:
    """Read a registry file that must exist. Raises `ConfigurationError`."""
    try:
        return registry_of_json(json.loads(read_secret(path, "check the path, or restore it from a backup")))
    except ValueError, KeyError, TypeError, AttributeError:
        raise ConfigurationError(
            f"{path} is damaged. Restore it from a backup, because it holds the names of all members."
        ) from None


def registry_as_json(books: RegistryFile) -> dict[str, Any]:
    """Convert to a value that can be written as JSON."""
    return {
        "members": [*map(_member_as_json, books.members)],
        "former": [*map(_member_as_json, books.former)],
        "signed": _text(books.signed),
        "quotas": [
            {_text(sponsor): [[at, _text(key)] for at, key in counted] for sponsor, counted in quota.items()}
            for quota in books.quotas
        ],
        "tokens": {
            _text(key): {
                "node": token.node,
                "role": token.role,
                "names": list(token.names),
                "jobs": with_mark(token.jobs, gateway=token.gateway),
                "until_s": token.until_s,
                "used_by": _text(token.used_by),
            }
            for key, token in books.tokens.items()
        },
    }


def _member_as_json(member: Member) -> dict[str, Any]:
    return {
        "key": _text(member.key),
        "node": member.node,
        "role": member.role,
        "issued_s": member.issued_s,
        "until_s": member.until_s,
        "sponsor": _text(member.sponsor),
        "votes_from_s": member.votes_from_s,
        "by_hand_s": member.by_hand_s,
        "names": None if member.names is None else list(member.names),
        "gateway": member.gateway,
        "token": None if member.token is None else _text(member.token),
        "token_changed_s": member.token_changed_s,
        "other_until_s": member.other_until_s,
        **({"hosted": list(member.hosted)} if member.hosted else {}),
        "issuer": _text(member.issuer),
    }


def _read_member(data: Mapping[str, Any]) -> Member:
    return Member(
        key=_bytes(data["key"]),
        node=str(data["node"]),
        role=str(data["role"]),
        issued_s=float(data["issued_s"]),
        until_s=float(data["until_s"]),
        sponsor=_bytes(data["sponsor"]),
        votes_from_s=None if data["votes_from_s"] is None else float(data["votes_from_s"]),
        by_hand_s=float(data.get("by_hand_s", 0.0)),
        names=None if data.get("names") is None else tuple(map(str, data["names"])),
        gateway=bool(data.get("gateway")),
        token=None if data.get("token") is None else _bytes(data["token"]),
        token_changed_s=float(data.get("token_changed_s", 0.0)),
        other_until_s=float(data.get("other_until_s", 0.0)),
        hosted=tuple(map(str, data.get("hosted", ()))),
        issuer=_bytes(data.get("issuer", "")),
    )


def registry_of_json(fields: Mapping[str, Any]) -> RegistryFile:
    """Convert the result of `registry_as_json` back."""
    return RegistryFile(
        members=tuple(map(_read_member, fields["members"])),
        former=tuple(map(_read_member, fields.get("former", ()))),
        signed=_bytes(fields["signed"]),
        quotas=[
            {_bytes(sponsor): [(float(at), _bytes(key)) for at, key in counted] for sponsor, counted in quota.items()}
            for quota in fields["quotas"]
        ],
        tokens={
            _bytes(key): Token(
                node=str(each["node"]),
                role=str(each["role"]),
                names=tuple(map(str, each["names"])),
                jobs=without_mark(map(str, each["jobs"])),
                gateway=GATEWAY_MARK in each["jobs"],
                until_s=float(each["until_s"]),
                used_by=_bytes(each.get("used_by", "")),
            )
            for key, each in fields["tokens"].items()
        },
    )


def _text(value: bytes) -> str:
    return b64encode(value).decode()


def _bytes(text: str) -> bytes:
    return b64decode(text, validate=True)


@contextmanager
def locked(path: Path, what: str, wait_s: float) -> Generator[None]:
    """Hold a file lock within the block. The lock is released if the process dies. Errors call the resource `what`.

    Raises:
        ConfigurationError: The lock file cannot be created.
        Busy: Another process has held the lock for `wait_s` seconds.
    """
    try:
        descriptor = open_file(path, os.O_RDWR | os.O_CREAT)
    except OSError as error:
        raise ConfigurationError(f"can't write to {path.parent}: {error.strerror}") from None
    try:
        until = time.monotonic() + wait_s
        while not lock(descriptor):
            if time.monotonic() > until:
                raise Busy(f"another process has locked {what} for {wait_s:g} s. Try again.")
            time.sleep(PAUSE_S)
        yield
    finally:
        os.close(descriptor)

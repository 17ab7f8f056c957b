"""The `Charter`, which names the members and the rule, and its forms as a TOML file and as a message."""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from functools import cached_property
from hashlib import sha256
from pathlib import Path
from types import MappingProxyType
from typing import Any, cast

import tomli_w

from .._lowlevel import full_name
from .._support._file_operations import replace_file
from .._support._message_parsing import parse_message
from .._support._subjects import check_name
from .._support._validation import count, shown
from ..errors import ConfigurationError
from ..ledger import COSIGNATURE, NOTE, Key
from ..security._nkeys import key_of, public_nkey
from ._charter_diff import CharterDiff
from ._codec import CHARTER_TYPE, CharterMessage

_KEY_BYTES = 32
"""The size of an Ed25519 public key."""

MAX_MEMBERS = 1000
MAX_WITNESSES = 60
"""A signed note has room for 63 signatures."""
MAX_WEIGHT = (1 << 63) - 1
_TABLES = ("members", "weights", "needed_for", "witnesses")


@dataclass(frozen=True)
class Charter:
    """The members of a group, and the rule by which they decide.

    See docs/guides/voting.md#changing-the-members.

    The proposer cannot choose another rule. A decision counts only under the charter that was in force when it was
    logged.

    Of four witnesses, one may fail, lie or move while decisions continue. The charter fixes a witness's name and key,
    but not its machine.

    Args:
        members: The `KeyPair.public` of up to 1,000 members, by name.
        needed: The total weight of yes votes that a proposal needs.
        log: ``Key.of(signer)`` for the signer of the `Clerk`.
        witnesses: ``Key.of(signer, COSIGNATURE)`` for up to 60 `Witness` agents, by name. They need not be members.
            Move only one witness at a time. Its former host could have kept the key, and excluding that host needs a
            new log with new keys. In a container, put a witness's folder on a persistent volume, and keep
            ``sync=True``.
        weights: The weight of each member's vote, by default 1.
        needed_for: Thresholds that replace `needed`, by the proposal's full type name. Raise the one for
            ``agentbus.wire.v1.Charter`` at least as far as any other, or a smaller group could first change the
            charter.

    Raises:
        ConfigurationError: A key is invalid or used twice, or a threshold exceeds `total_weight`.
    """

    name: str
    _: KW_ONLY
    members: Mapping[str, str]
    needed: int
    log: Key
    witnesses: Mapping[str, Key]
    weights: Mapping[str, int] = field(default_factory=dict[str, int])
    needed_for: Mapping[str, int] = field(default_factory=dict[str, int])

    def __post_init__(self) -> None:
        check_name(self.name, "charter")
        for table in _TABLES:
            if not isinstance(getattr(self, table), Mapping):
                raise ConfigurationError(f"{table}={shown(getattr(self, table))}: use a dictionary")
        weights = {name: count(f"weights[{name!r}]", weight) for name, weight in self.weights.items()}
        tables = {
            "members": {name: _public(name, key) for name, key in self.members.items()},
            "weights": {name: weight for name, weight in weights.items() if weight != 1},
            "needed_for": {_type(kind): count("needed_for", needed) for kind, needed in self.needed_for.items()},
            "witnesses": {check_name(name, "witness"): key for name, key in self.witnesses.items()},
        }
        for table, values in tables.items():
            object.__setattr__(self, table, MappingProxyType(values))
        object.__setattr__(self, "needed", count("needed", self.needed))
        self._check_members(weights)
        self._check_log()

    def _check_members(self, weights: Mapping[str, int]) -> None:
        if not 1 <= len(self.members) <= MAX_MEMBERS:
            raise ConfigurationError(f"the charter has {len(self.members)} members. Give 1 to {MAX_MEMBERS}.")
        if len(set(self.members.values())) < len(self.members):
            raise ConfigurationError("two members have the same key. Give each member its own key, or use weights=.")
        for name, weight in weights.items():
            if name not in self.members:
                raise ConfigurationError(f"weights names {name!r}, which is not a member. Add it to members.")
            if weight < 1:
                raise ConfigurationError(f"the weight of {name!r} is {weight}. Use 1 or more, or remove the member.")
        if (total := self.total_weight) > MAX_WEIGHT:
            raise ConfigurationError("the sum of the weights exceeds 63 bits. Use smaller weights.")
        thresholds = {"needed": self.needed} | {f"needed_for[{kind!r}]": n for kind, n in self.needed_for.items()}
        for what, needed in thresholds.items():
            if not 1 <= needed <= total:
                raise ConfigurationError(
                    f"{what} is {needed}, but all members together have a weight of {total}. Use 1 to {total}."
                )

    def _check_log(self) -> None:
        if not _is_key(self.log, NOTE):
            raise ConfigurationError("log is not the public key of a log. Pass Key.of(log_key).")
        if not 1 <= len(self.witnesses) <= MAX_WITNESSES:
            raise ConfigurationError(
                f"the charter has {len(self.witnesses)} witnesses. Give 1 to {MAX_WITNESSES}; four tolerate one liar."
            )
        for name, key in self.witnesses.items():
            if not _is_key(key, COSIGNATURE):
                raise ConfigurationError(f"witness {name!r} has no cosignature key. Pass Key.of(signer, COSIGNATURE).")
        if len({self.log.public, *(key.public for key in self.witnesses.values())}) <= len(self.witnesses):
            raise ConfigurationError("the log and its witnesses share a key. Give each of them its own key.")

    def __hash__(self) -> int:
        return hash(self.hash)

    def __reduce__(self) -> tuple[Any, ...]:
        return charter_from, (bytes(self),)

    def __bytes__(self) -> bytes:
        """Return the charter's canonical encoding."""
        message = CharterMessage(name=self.name, needed=self.needed, log=str(self.log))
        for name, public in sorted(self.members.items()):
            message.members.add(name=name, key=key_of(public), weight=self.weights.get(name, 1))
        for kind, needed in sorted(self.needed_for.items()):
            message.needed_for.add(type=kind, needed=needed)
        for agent in sorted(self.witnesses):
            message.witnesses.add(agent=agent, key=str(self.witnesses[agent]))
        return message.SerializeToString(deterministic=True)

    @cached_property
    def hash(self) -> bytes:
        """The SHA-256 of the charter, which is part of every signed proposal and vote."""
        return sha256(bytes(self)).digest()

    @property
    def total_weight(self) -> int:
        """The weight of all members together."""
        return sum(self.weights.get(name, 1) for name in self.members)

    @property
    def quorum(self) -> int:
        """How many witnesses must cosign a decision, which is more than two thirds."""
        return 2 * len(self.witnesses) // 3 + 1

    @cached_property
    def _names(self) -> dict[bytes, str]:
        return {key_of(public): name for name, public in self.members.items()}

    def member_of(self, key: bytes) -> str | None:
        """Return the member with this `KeyPair.key` (bytes), or None."""
        return self._names.get(key)

    def threshold(self, type_name: str) -> int:
        """Return the total weight of yes votes that a proposal of this type needs."""
        return self.needed_for.get(type_name, self.needed)

    def diff(self, new: Charter) -> CharterDiff:
        """Return what changes if `new` replaces this charter.

        Raises `ConfigurationError` if the name, the log or the witnesses differ, because no decision can change them.
        """
        check_successor(self, check_charter(new))
        before, after = dict(sorted(self.members.items())), dict(sorted(new.members.items()))
        return CharterDiff(
            added={name: key for name, key in after.items() if name not in before},
            removed={name: key for name, key in before.items() if name not in after},
            keys={name: (before[name], key) for name, key in after.items() if before.get(name, key) != key},
            weights={
                name: (self.weights.get(name, 1) if name in before else 0, new.weights.get(name, 1))
                for name in after
                if self.weights.get(name) != new.weights.get(name)
            },
            needed=None if self.needed == new.needed else (self.needed, new.needed),
            needed_for={
                kind: (self.needed_for.get(kind), new.needed_for.get(kind))
                for kind in sorted({*self.needed_for, *new.needed_for})
                if self.needed_for.get(kind) != new.needed_for.get(kind)
            },
        )

    def save(self, path: str | os.PathLike[str]) -> None:
        """Write the charter to a TOML file, which contains no secrets. Raises `ConfigurationError`."""
        tables = {table: dict(getattr(self, table)) for table in _TABLES if getattr(self, table)}
        tables["witnesses"] = {name: str(key) for name, key in self.witnesses.items()}
        text = tomli_w.dumps({"name": self.name, "needed": self.needed, "log": str(self.log), **tables})
        try:
            replace_file(path, text.encode())
            os.chmod(path, 0o644)
        except OSError as error:
            raise ConfigurationError(f"the charter cannot be written to {path}: {error.strerror}") from None

    @classmethod
    def load(cls, path: str | os.PathLike[str]) -> Charter:
        """Read a charter from a TOML file. Raises `ConfigurationError`."""
        try:
            values = tomllib.loads(Path(path).read_text(encoding="utf-8-sig"))
            if unknown := values.keys() - {"name", "needed", "log", *_TABLES}:
                raise ConfigurationError(f"a charter has no setting {min(unknown)!r}. Remove it.")
            if missing := {"name", "needed", "log", "members", "witnesses"} - values.keys():
                raise ConfigurationError(f"{min(missing)!r} is missing. Charter.save writes a complete file.")
            values["log"] = Key.parse(str(values["log"]))
            if isinstance(values["witnesses"], dict):
                witnesses = cast("dict[str, object]", values["witnesses"])
                values["witnesses"] = {name: Key.parse(str(key)) for name, key in witnesses.items()}
            return cls(**values)
        except OSError as error:
            raise ConfigurationError(f"there is no charter in {path}: {error.strerror}") from None
        except (ValueError, ConfigurationError) as error:
            raise ConfigurationError(f"{path} is not a valid charter: {error}") from None


def charter_from(payload: bytes) -> Charter:
    """Decode a charter's canonical encoding. Raises `ConfigurationError`."""
    message = parse_message(CharterMessage, payload, ConfigurationError, "the proposed charter cannot be decoded")
    charter = Charter(
        message.name,
        members={member.name: public_nkey(member.key) for member in message.members},
        needed=message.needed,
        log=Key.parse(message.log),
        witnesses={witness.agent: Key.parse(witness.key) for witness in message.witnesses},
        weights={member.name: member.weight for member in message.members},
        needed_for={threshold.type: threshold.needed for threshold in message.needed_for},
    )
    if bytes(charter) != payload:
        raise ConfigurationError("the proposed charter has fields that this version does not know. Upgrade agentbus.")
    return charter


def check_successor(old: Charter, new: Charter) -> None:
    """Raise `ConfigurationError` unless `new` may replace `old`."""
    if (new.name, new.log, new.witnesses) != (old.name, old.log, old.witnesses):
        raise ConfigurationError(
            "a new charter must keep the name, the log and the witnesses. To change those, start a new log."
        )


def check_charter(given: object) -> Charter:
    """Return the argument if it is a charter. Raises `ConfigurationError`."""
    if not isinstance(given, Charter):
        raise ConfigurationError(f"{shown(given)} is not a Charter. Create one, or use Charter.load(path).")
    return given


def type_name_of(kind: Any) -> str:
    """Return the full type name of a message class or of `Charter`. Raises `DefinitionError`."""
    return CHARTER_TYPE if kind is Charter else full_name(kind)


def _type(kind: object) -> str:
    """Return the type name for a key of `needed_for`. A name that matches nothing would leave `needed` in force."""
    if not isinstance(kind, str):
        return type_name_of(kind)
    if kind != CHARTER_TYPE and re.fullmatch(r"(agentbus\.(.*\.)?)?Charter", kind):
        raise ConfigurationError(
            f"needed_for names {kind!r}, but a new charter has the type {CHARTER_TYPE!r}. Use that name."
        )
    if not re.fullmatch(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*", kind, re.ASCII):
        raise ConfigurationError(f"needed_for names {shown(kind)}. Use a full type name, such as 'city.Rollback'.")
    return kind


def _is_key(key: object, kind: int) -> bool:
    return isinstance(key, Key) and key.kind == kind


def _public(name: object, key: object) -> str:
    """Return a member's public NKEY. An error never shows the value, which could be a secret key."""
    if not isinstance(name, str) or not name or not name.isprintable() or len(name) > 100:
        raise ConfigurationError(f"{shown(name)} is not a member's name. Use 1 to 100 printable characters.")
    if isinstance(key, bytes) and len(key) == _KEY_BYTES:
        return public_nkey(key)
    try:
        return public_nkey(key_of(key if isinstance(key, str) else ""))
    except ConfigurationError:
        raise ConfigurationError(
            f"the key of member {name!r} is not a public key. Pass KeyPair.public, which has 56 letters and starts "
            "with U."
        ) from None

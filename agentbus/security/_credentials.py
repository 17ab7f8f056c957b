"""The credentials of an enrolled identity, their file format, and the TLS settings for connecting with them.

`RealmFile` holds the public data of a realm, which every member knows. `Credentials` also holds the secret key, which
never appears in a `repr`, an error or a log. Credentials are stored in a file of mode 0600.
"""

from __future__ import annotations

import json
import ssl
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Self

from .._support._file_operations import replace_file, sync_path
from .._support._subjects import check_name
from ..errors import ConfigurationError, SubjectError, Unauthorized
from ._enrolment_codec import decode_enrolment
from ._enrolment_model import Enrolment
from ._enrolment_signatures import FormerIssuers, Issuers
from ._nkeys import SIGNATURE_BYTES, KeyPair, Kind, key_of, read_private

FORM = 1
"""The version of the file format."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerIssuer:
    """A signing key of a role that has been replaced.

    Attributes:
        key: The public NKEY, which is an account key.
        role: The role that the key issued.
        until_s: Durable frames signed before this time (seconds since 1970) are still accepted.
    """

    key: str
    role: str
    until_s: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RealmFile:
    """The public data of a realm, which all its members know.

    Attributes:
        operator: The public NKEY of the NATS operator, which signs the accounts.
        account: The public NKEY of the nodes' NATS account.
        system_account: The public NKEY of the NATS system account.
        roles: Each role's issuers (signing keys) as public account NKEYs, with the current key first. A previous key
            stays until its enrolments have expired.
        urls: The servers, as ``tls://host:port``, in the order of their numbers. A retired server leaves an empty
            string.
        ca: The certificate authority as PEM, or empty for the system's authorities.
        tls_first: Whether the servers expect the TLS handshake before they send anything.
        issued_s: When the operator signed this version of the account, in seconds since 1970. Members reject older
            versions.
        former: See `former_issuers`.
        sites: The seconds for which each site must work offline, which extend its enrolments.
        cut: The signing keys that were declared leaked in the last 31 days, each with the time of its cut.

    Raises:
        ConfigurationError: A key or a name is not valid.
    """

    realm: str
    operator: str
    account: str
    system_account: str
    roles: Mapping[str, Sequence[str]]
    urls: Sequence[str]
    ca: str = field(default="", repr=False)
    tls_first: bool = True
    issued_s: int = 0
    former: Sequence[FormerIssuer] = ()
    sites: Mapping[str, int] = field(default_factory=dict[str, int])
    cut: Sequence[FormerIssuer] = ()

    def __post_init__(self) -> None:
        check_name(self.realm, "realm")
        key_of(self.operator, Kind.OPERATOR)
        signing = [key for keys in self.roles.values() for key in keys] + [former.key for former in self.former]
        for public in (self.account, self.system_account, *signing, *(each.key for each in self.cut)):
            key_of(public, Kind.ACCOUNT)
        for role in self.roles:
            check_name(role, "role")

    @property
    def issuers(self) -> Issuers:
        """Maps each trusted signing key (32 bytes) to the role whose enrolments it signs."""
        return {key_of(public, Kind.ACCOUNT): role for role, keys in self.roles.items() for public in keys}

    def keys_of(self, role: str) -> tuple[bytes, ...]:
        """Return a role's signing keys (32 bytes each) with the current key first, or none for an unknown role."""
        return tuple(key_of(public, Kind.ACCOUNT) for public in self.roles.get(role, ()))

    @property
    def former_issuers(self) -> FormerIssuers:
        """Maps each replaced signing key to its role, and to the time before which its durable events are trusted."""
        return {key_of(former.key, Kind.ACCOUNT): (former.role, former.until_s) for former in self.former}

    @property
    def url(self) -> str:
        """All servers' URLs, joined by commas for a transport."""
        return ",".join(filter(None, self.urls))

    def as_json(self) -> dict[str, Any]:
        """Convert to a JSON value."""
        return {
            "realm": self.realm,
            "operator": self.operator,
            "account": self.account,
            "system_account": self.system_account,
            "roles": {role: list(keys) for role, keys in self.roles.items()},
            "urls": list(self.urls),
            "ca": self.ca,
            "tls_first": self.tls_first,
            "issued_s": self.issued_s,
            "former": [[former.key, former.role, former.until_s] for former in self.former],
            **({"sites": dict(self.sites)} if self.sites else {}),
            **({"cut": [[each.key, each.role, each.until_s] for each in self.cut]} if self.cut else {}),
        }

    @classmethod
    def of_json(cls, told: Mapping[str, Any]) -> Self:
        """Reverse `as_json`. Raises `ConfigurationError`."""
        try:
            return cls(
                realm=str(told["realm"]),
                operator=str(told["operator"]),
                account=str(told["account"]),
                system_account=str(told["system_account"]),
                roles={str(role): tuple(map(str, keys)) for role, keys in told["roles"].items()},
                urls=tuple(map(str, told["urls"])),
                ca=str(told.get("ca", "")),
                tls_first=bool(told.get("tls_first", True)),
                issued_s=int(told.get("issued_s", 0)),
                former=former_of(told.get("former", ())),
                cut=former_of(told.get("cut", ())),
                sites={str(name): int(alone_s) for name, alone_s in told.get("sites", {}).items()},
            )
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise ConfigurationError(f"not a realm: {type(error).__name__}: {error}") from None


def former_of(told: Any) -> tuple[FormerIssuer, ...]:
    """Parse former issuers from JSON data. Raises `TypeError` or `ValueError`."""
    return tuple(FormerIssuer(key=str(key), role=str(role), until_s=int(until)) for key, role, until in told)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reentry:
    """Restricted credentials with which a node can only ask for a new enrolment after its enrolment has expired.

    Attributes:
        jwt, enrolment: As in `Credentials`, but for the role ``joiner``.
    """

    jwt: str = field(repr=False)
    enrolment: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """The secret key of an identity, and the signed documents that authorize it.

    Attributes:
        jwt: The NATS user JWT for logging in to the broker.
        enrolment: The result of `signed_enrolment`, which other nodes verify.
        epoch_set: The newest voter set that the identity has received, as signed bytes, or empty.
        reentry: Restricted credentials for renewing an expired enrolment. Without them, an expired node must enroll
            again.
        revoked: The public NKEYs that were revoked when the credentials were issued. Each has the time (seconds since
            1970) from which its durable events are refused.
    """

    pair: KeyPair
    jwt: str = field(repr=False)
    enrolment: bytes = field(repr=False)
    realm: RealmFile
    epoch_set: bytes = field(default=b"", repr=False)
    reentry: Reentry | None = None
    revoked: Mapping[str, int] = field(default_factory=dict[str, int], repr=False)

    @property
    def enrolled(self) -> Enrolment:
        """The decoded enrolment; its signature is not verified. Raises `Unauthorized`."""
        return decode_enrolment(self.enrolment[SIGNATURE_BYTES:])

    @property
    def asking(self) -> Credentials | None:
        """The credentials for renewing an expired enrolment, or None if there are none."""
        if self.reentry is None:
            return None
        return replace(self, jwt=self.reentry.jwt, enrolment=self.reentry.enrolment, reentry=None)

    def save(self, path: Path | str) -> None:
        """Atomically write a file of mode 0600. Raises `ConfigurationError`."""
        data = {
            "form": FORM,
            "seed": self.pair.reveal_seed(),
            "jwt": self.jwt,
            "enrolment": b64encode(self.enrolment).decode(),
            "realm": self.realm.as_json(),
            "epoch_set": b64encode(self.epoch_set).decode(),
            "reentry": reentry_as_json(self.reentry),
            **({"revoked": dict(self.revoked)} if self.revoked else {}),
        }
        write_secret(path, json.dumps(data, indent=1) + "\n")

    @classmethod
    def load(cls, path: Path | str) -> Self:
        """Load credentials from a file that no other user may read.

        Raises:
            ConfigurationError: The file cannot be used. The message never shows the file's content.
        """
        text = read_secret(path, "create one with agentbus identity enroll")
        wrong = f"{path} holds no enrolled identity. Create one with agentbus identity enroll."
        try:
            data = json.loads(text)
            if data["form"] != FORM:
                raise ConfigurationError(
                    f"{path} has a format that this agentbus does not know. Upgrade agentbus, or enroll again."
                )
            found = cls(
                pair=KeyPair.from_seed(data["seed"]),
                jwt=str(data["jwt"]),
                enrolment=b64decode(data["enrolment"], validate=True),
                realm=RealmFile.of_json(data["realm"]),
                epoch_set=b64decode(data.get("epoch_set", ""), validate=True),
                reentry=reentry_of(data.get("reentry")),
                revoked={user: int(at_s) for user, at_s in data.get("revoked", {}).items()},
            )
            enrolled = found.enrolled
        except ConfigurationError as error:
            raise ConfigurationError(f"{path}: {error}") from None
        except KeyError, TypeError, ValueError, AttributeError, SubjectError, Unauthorized:
            raise ConfigurationError(wrong) from None
        if enrolled.key != found.pair.key or enrolled.realm != found.realm.realm:
            raise ConfigurationError(
                f"{path}: the enrolment in this file is for a different key or realm. Enroll this identity again."
            )
        return found


def reentry_as_json(reentry: Reentry | None) -> list[str] | None:
    """Convert re-entry credentials to JSON data."""
    return None if reentry is None else [reentry.jwt, b64encode(reentry.enrolment).decode()]


def reentry_of(data: Any) -> Reentry | None:
    """Convert the result of `reentry_as_json` back. Raises `TypeError` or `ValueError`."""
    if data is None:
        return None
    jwt, enrolment = data
    return Reentry(jwt=str(jwt), enrolment=b64decode(enrolment, validate=True))


def write_secret(path: Path | str, text: str) -> None:
    """Atomically write a file of mode 0600. Raises `ConfigurationError`."""
    path = Path(path)
    try:
        replace_file(path, text.encode())
    except OSError as error:
        raise ConfigurationError(f"can't write {path}: {error.strerror}") from None
    with suppress(OSError):  # Some file systems cannot sync a folder.
        sync_path(path.parent)


def read_secret(path: Path | str, remedy: str) -> str:
    """Read a file that no other user may read. Raises `ConfigurationError`, with `remedy` if the file is unreadable."""
    path = Path(path)
    try:
        return read_private(path)
    except OSError as error:
        raise ConfigurationError(f"can't read {path}: {error.strerror}; {remedy}") from None


def trusting(realm: RealmFile) -> ssl.SSLContext:
    """Return a TLS 1.3 context that trusts only the realm's certificate authority.

    If the realm has no authority, the context trusts the system's authorities. Raises `ConfigurationError`.
    """
    try:
        context = ssl.create_default_context(cadata=realm.ca or None)
    except ssl.SSLError:
        raise ConfigurationError("the realm's certificate authority is not a certificate in PEM format") from None
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context

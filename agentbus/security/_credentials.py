"""An enrolled identity's credentials, and the file of mode 0600 that holds them.

`RealmFile` holds the public facts about a realm that every member knows. `Credentials` hold the secret key, which
appears in no `repr`, error or log.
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

from .._file_operations import replace_file, sync_path
from .._subjects import check_name
from ..errors import ConfigurationError, SubjectError, Unauthorized
from ._codec import decode_enrolment
from ._enrolment_signatures import FormerIssuers, Issuers
from ._keys import SIGNATURE_BYTES, KeyPair, Kind, key_of, read_private
from ._model import Enrolment

FORM = 1
"""Of the files written here."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerIssuer:
    """A role's signing key that was replaced.

    Attributes:
        key: its public NKEY, of an account.
        role: which it issued.
        until_s: seconds since 1970; durable frames that were signed before are still believed.
    """

    key: str
    role: str
    until_s: int


@dataclass(frozen=True, slots=True, kw_only=True)
class RealmFile:
    """The facts about a realm that its members know. None of them is secret.

    Attributes:
        realm: its name.
        operator, account, system_account: their public NKEYs.
        roles: each role's signing keys, public NKEYs of accounts, the present one first; a former one stays until
            what it signed has expired.
        urls: its servers, ``tls://host:port``.
        ca: its certificate authority, PEM; empty: the system's.
        tls_first: its servers expect TLS before they say anything.
        issued_s: when the operator signed the account that this follows from, seconds since 1970. Members accept
            nothing older.
        former: signing keys that were replaced, for durable events that were signed before.

    Raises:
        ConfigurationError: a key or a name is not valid.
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

    def __post_init__(self) -> None:
        check_name(self.realm, "realm")
        key_of(self.operator, Kind.OPERATOR)
        signing = [key for keys in self.roles.values() for key in keys] + [former.key for former in self.former]
        for public in (self.account, self.system_account, *signing):
            key_of(public, Kind.ACCOUNT)
        for role in self.roles:
            check_name(role, "role")

    @property
    def issuers(self) -> Issuers:
        """The signing keys to trust for frames and enrolments, 32 bytes each, with the role that each issues."""
        return {key_of(public, Kind.ACCOUNT): role for role, keys in self.roles.items() for public in keys}

    def keys_of(self, role: str) -> tuple[bytes, ...]:
        """The keys that issue a role, the present one first, 32 bytes each; none for a role that is not there."""
        return tuple(key_of(public, Kind.ACCOUNT) for public in self.roles.get(role, ()))

    @property
    def former_issuers(self) -> FormerIssuers:
        """The replaced signing keys to trust for older durable events, each with its role and the time of its end."""
        return {key_of(former.key, Kind.ACCOUNT): (former.role, former.until_s) for former in self.former}

    @property
    def url(self) -> str:
        """The URL of all servers, for a transport."""
        return ",".join(self.urls)

    def as_json(self) -> dict[str, Any]:
        """The realm as a value for JSON."""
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
        }

    @classmethod
    def of_json(cls, told: Mapping[str, Any]) -> Self:
        """The realm from the value of `as_json`. Raises `ConfigurationError`."""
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
            )
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise ConfigurationError(f"not a realm: {type(error).__name__}: {error}") from None


def former_of(told: Any) -> tuple[FormerIssuer, ...]:
    """Former issuers as JSON tells of them. Raises `TypeError`, `ValueError`."""
    return tuple(FormerIssuer(key=str(key), role=str(role), until_s=int(until)) for key, role, until in told)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reentry:
    """Lets a node whose enrolment has ended ask for a new one, and do nothing else.

    Attributes:
        jwt, enrolment: as in `Credentials`, in the role ``joiner``.
    """

    jwt: str = field(repr=False)
    enrolment: bytes = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """An identity's credentials.

    Attributes:
        pair: its key pair.
        jwt: the user's JWT, for the broker.
        enrolment: the signed enrolment (`signed_enrolment`), for other nodes.
        realm: the facts about its realm.
        epoch_set: the newest signed voter set that it was given; empty for none.
        reentry: lets it ask for a new enrolment after the old one has ended; None: it is enrolled like a newcomer then.
    """

    pair: KeyPair
    jwt: str = field(repr=False)
    enrolment: bytes = field(repr=False)
    realm: RealmFile
    epoch_set: bytes = field(default=b"", repr=False)
    reentry: Reentry | None = None

    @property
    def enrolled(self) -> Enrolment:
        """The decoded enrolment; its signature is not verified. Raises `Unauthorized`."""
        return decode_enrolment(self.enrolment[SIGNATURE_BYTES:])

    @property
    def asking(self) -> Credentials | None:
        """The credentials to ask for a new enrolment after the old one has ended; None if there are none."""
        if self.reentry is None:
            return None
        return replace(self, jwt=self.reentry.jwt, enrolment=self.reentry.enrolment, reentry=None)

    def save(self, path: Path | str) -> None:
        """Into a file of mode 0600, replaced in one step. Raises `ConfigurationError`."""
        told = {
            "form": FORM,
            "seed": self.pair.reveal_seed(),
            "jwt": self.jwt,
            "enrolment": b64encode(self.enrolment).decode(),
            "realm": self.realm.as_json(),
            "epoch_set": b64encode(self.epoch_set).decode(),
            "reentry": told_reentry(self.reentry),
        }
        write_secret(path, json.dumps(told, indent=1) + "\n")

    @classmethod
    def load(cls, path: Path | str) -> Self:
        """Loads credentials from a file that no other user may read. Raises `ConfigurationError`, which shows nothing
        of the content."""
        text = read_secret(path, "agentbus identity enroll makes one")
        wrong = f"{path} holds no enrolled identity: agentbus identity enroll makes one"
        try:
            told = json.loads(text)
            if told["form"] != FORM:
                raise ConfigurationError(
                    f"{path} is of a format that this agentbus does not know: upgrade agentbus, or enroll again"
                )
            found = cls(
                pair=KeyPair.from_seed(told["seed"]),
                jwt=str(told["jwt"]),
                enrolment=b64decode(told["enrolment"], validate=True),
                realm=RealmFile.of_json(told["realm"]),
                epoch_set=b64decode(told.get("epoch_set", ""), validate=True),
                reentry=reentry_of(told.get("reentry")),
            )
            enrolled = found.enrolled
        except ConfigurationError as error:
            raise ConfigurationError(f"{path}: {error}") from None
        except (KeyError, TypeError, ValueError, AttributeError, SubjectError, Unauthorized):
            raise ConfigurationError(wrong) from None
        if enrolled.key != found.pair.key or enrolled.realm != found.realm.realm:
            raise ConfigurationError(f"{path}: its enrolment is another's: enroll this identity again")
        return found


def told_reentry(reentry: Reentry | None) -> list[str] | None:
    """As it stands in JSON."""
    return None if reentry is None else [reentry.jwt, b64encode(reentry.enrolment).decode()]


def reentry_of(told: Any) -> Reentry | None:
    """The value from the result of `told_reentry`. Raises `TypeError`, `ValueError`."""
    if told is None:
        return None
    jwt, enrolment = told
    return Reentry(jwt=str(jwt), enrolment=b64decode(enrolment, validate=True))


def write_secret(path: Path | str, text: str) -> None:
    """Into a file of mode 0600, replaced in one step. Raises `ConfigurationError`."""
    path = Path(path)
    try:
        replace_file(path, text.encode())
    except OSError as error:
        raise ConfigurationError(f"can't write {path}: {error.strerror}") from None
    with suppress(OSError):  # Some file systems cannot sync a folder.
        sync_path(path.parent)


def read_secret(path: Path | str, remedy: str) -> str:
    """The text of a file that nobody else may read. Raises `ConfigurationError`, with the remedy if there is none."""
    path = Path(path)
    try:
        return read_private(path)
    except OSError as error:
        raise ConfigurationError(f"can't read {path}: {error.strerror}; {remedy}") from None
    except UnicodeDecodeError:
        raise ConfigurationError(f"{path} is not text: {remedy}") from None


def trusting(realm: RealmFile) -> ssl.SSLContext:
    """Trusts the realm's authority only, or the system's where the realm has none. Raises `ConfigurationError`."""
    try:
        context = ssl.create_default_context(cadata=realm.ca or None)
    except ssl.SSLError:
        raise ConfigurationError("the realm's certificate authority is no certificate: PEM is expected") from None
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context

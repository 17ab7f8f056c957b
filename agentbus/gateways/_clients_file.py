"""Reads and extends ``clients.toml``, which lists the clients of a gateway. The file holds only hashes of keys.

A client's ``budget`` has exactly one of ``cents``, ``tokens`` and ``calls``. It may also have ``per``, as in `Budget`,
and a ``name``, which is the client's name by default. With ``per = "session"``, each chat completion without the chat
header has its own limit.

An ``approver_key`` signs in one person's name, so it is refused for a client whose ``claims`` lack ``sub``, and for
a client with a key and ``users``. Such a client lists one key for each person in ``users.approver_keys``.
"""

from __future__ import annotations

import dataclasses
import json
import re
import secrets
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from .._support._file_operations import lock, open_file
from .._support._subjects import check_name
from ..conversations import Budget
from ..conversations.budgets._model import with_user_limit
from ..errors import ConfigurationError
from ..limits import Rate
from ._oauth import OAuthSettings, is_secure_url

LONGEST_NAME = 64
HEADER = """\
# The clients of an agentbus gateway. Changes take effect within 5 s. Optional settings of a client:
#   agents = ["assistant"]             the agents that it may use (default: all that the gateway serves)
#   rate = { per_s = 5, burst = 20 }   its HTTP requests (default: no limit)
#   budget = { cents = 500 }           or tokens, or calls: what its model calls may cost (default: no limit)
#   quota_mib = 64                     the storage for its tasks, sessions and images, in MiB
#   approver_key = "anna.key"          lets it approve its own calls in an MCP client
#   users = { header = "X-User-Id" }   or field = "user": where it names its users (default: it has no users)
"""


@dataclass(frozen=True, slots=True)
class UserSettings:
    """The limits of each user of a client. Requests with a key name their user in the `header`, or in the `field`."""

    header: str = ""
    field: str = ""
    rate: Rate | None = None
    quota_mib: float | None = None
    approver_keys: Mapping[str, Path] = dataclasses.field(default_factory=dict[str, Path])

    @property
    def are_named(self) -> bool:
        return bool(self.header or self.field)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    """One client of the file. It has either a key, or the `claims` that its users' tokens from `oauth` must have.

    If `agents` is None, the client may use all agents that the gateway serves.
    """

    name: str
    key_sha256: str = ""
    agents: Sequence[str] | None = None
    rate: Rate | None = None
    budget: Budget | None = None
    approver_key: Path | None = None
    quota_mib: float | None = None
    claims: Mapping[str, str | bool] | None = None
    oauth: OAuthSettings | None = None
    users: UserSettings = UserSettings()

    @property
    def credential(self) -> str:
        """What admits the client. Open requests end when it changes."""
        return self.key_sha256 or repr((self.oauth, sorted((self.claims or {}).items())))

    def is_mentioned(self, text: str) -> bool:
        """Whether a file that cannot be parsed still has this client's credential outside of comments."""
        text = re.sub("#.*", "", text)
        if self.oauth is None or self.claims is None:
            return self.key_sha256 in text
        values = [self.oauth.issuer, *(value for value in self.claims.values() if isinstance(value, str))]
        return f"[clients.{self.name}]" in text and all(f'"{value}"' in text for value in values)


class _Table(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True)


class _RateTable(_Table):
    per_s: float
    burst: int = 20

    def read(self) -> Rate:
        return Rate(per_s=self.per_s, burst=self.burst)


class _UserBudgetTable(_Table):
    name: str = ""
    cents: float | None = None
    tokens: int | None = None
    calls: int | None = None

    def read(self, client: str) -> Budget:
        terms: dict[str, Any] = self.model_dump()
        return Budget(terms.pop("name") or client, **terms)


class _BudgetTable(_UserBudgetTable):
    per: str = "agent"


class _UsersTable(_Table):
    header: str = Field("", pattern="^[A-Za-z0-9_-]+$")
    field: Literal["user"] | None = None
    rate: _RateTable | None = None
    budget: _UserBudgetTable | None = None
    approver_keys: dict[str, str] = {}
    quota_mib: float | None = Field(None, gt=0, allow_inf_nan=False)


class _ClientTable(_Table):
    key_sha256: str = Field("", pattern="^[0-9a-f]{64}$")
    claims: dict[str, str | bool] | None = Field(None, min_length=1)
    quota_mib: float | None = Field(None, gt=0, allow_inf_nan=False)
    agents: list[str] | None = None
    rate: _RateTable | None = None
    budget: _BudgetTable | None = None
    approver_key: str = ""
    users: _UsersTable | None = None


class _OAuthTable(_Table):
    issuer: str
    audience: str | list[str] = Field(min_length=1)
    scopes: list[Annotated[str, Field(pattern=r"^[!#-\[\]-~]+$")]] = []


class _ClientsDocument(_Table):
    oauth: _OAuthTable | None = None
    clients: dict[str, _ClientTable] = {}


def hash_of(key: str) -> str:
    """Keys are 256 random bits, so a fast hash without a salt is enough."""
    return sha256(key.encode()).hexdigest()


def first_problem(error: ValidationError) -> str:
    """Describe the first problem without quoting the value, which may be a secret."""
    problem = error.errors()[0]
    return f"{'.'.join(map(str, problem['loc'])) or 'the document'}: {problem['msg']}"


def read_text(path: Path) -> str:
    """Return the file's text. Bytes that are not UTF-8 are kept as surrogates, and `parse_clients` refuses them.

    A running gateway needs the text even of an invalid file, to find out which keys the file still has.
    """
    try:
        return path.read_text("utf-8-sig", "surrogateescape")
    except OSError as error:
        raise ConfigurationError(
            f"cannot read the clients file {path} ({error.strerror}). "
            f"Create it with: agentbus gateway --new-client NAME --clients {path}"
        ) from None


def parse_clients(text: str, path: Path) -> list[ClientSettings]:
    """Raises `ConfigurationError`, which names the file and the wrong setting."""
    try:
        text.encode()
    except UnicodeEncodeError as error:
        line = text.count("\n", 0, error.start) + 1
        raise ConfigurationError(
            f"line {line} of the clients file {path} is not UTF-8. Save the file as UTF-8"
        ) from None
    try:
        document = _ClientsDocument.model_validate(tomllib.loads(text))
        oauth = document.oauth and _oauth_settings(document.oauth)
        clients = [_settings(name, table, path, oauth) for name, table in document.clients.items()]
    except (ValueError, RecursionError, ConfigurationError) as error:
        problem = first_problem(error) if isinstance(error, ValidationError) else error
        raise ConfigurationError(f"the clients file {path} is not valid: {problem}. Correct the file") from None
    if len({client.credential for client in clients}) < len(clients):
        raise ConfigurationError(f"two clients in {path} have the same key or claims. Give each client its own")
    return clients


def add_client(path: Path, name: str, agents: Sequence[str]) -> str:
    """Append a client to the file, which is created if necessary, and return the client's new key."""
    key = f"agentbus_{secrets.token_urlsafe(32)}"
    entry = f'\n[clients.{_checked_name(name)}]\nkey_sha256 = "{hash_of(key)}"\n'
    if agents:
        entry += f"agents = {json.dumps([check_name(agent, 'agent') for agent in agents])}\n"
    try:
        with open(path, "a", encoding="utf-8", opener=open_file) as file:
            lock(file.fileno(), wait=True)
            text = read_text(path)
            if any(client.name == name for client in parse_clients(text, path)):
                raise ConfigurationError(f"{path} already has a client {name!r}. To replace its key, delete it first")
            parse_clients(text + entry, path)
            file.write(entry if text else HEADER + entry)
    except OSError as error:
        raise ConfigurationError(f"cannot write {path} ({error.strerror}). Choose another file") from None
    return key


def _checked_name(name: str) -> str:
    if len(check_name(name, "client")) > LONGEST_NAME:
        raise ConfigurationError(f"the client name {name!r} is too long. Use at most {LONGEST_NAME} characters")
    return name


def _oauth_settings(table: _OAuthTable) -> OAuthSettings:
    if not is_secure_url(table.issuer):
        raise ConfigurationError("oauth.issuer must be an HTTPS address, or an HTTP address on loopback")
    audience = [table.audience] if isinstance(table.audience, str) else table.audience
    return OAuthSettings(table.issuer, tuple(audience), tuple(table.scopes))


def _user_settings(name: str, table: _ClientTable, path: Path) -> UserSettings:
    if (users := table.users) is None:
        return UserSettings()
    if table.claims and (users.header or users.field):
        raise ConfigurationError(f"the tokens of clients.{name} name its users, so it cannot have a header or a field")
    if table.key_sha256 and bool(users.header) == bool(users.field):
        raise ConfigurationError(f'clients.{name}.users needs either header = "NAME" or field = "user"')
    if table.key_sha256 and table.approver_key:
        raise ConfigurationError(
            f"several users share clients.{name}, so it cannot have an approver_key. Use users.approver_keys"
        )
    keys = {user: path.parent / Path(file).expanduser() for user, file in users.approver_keys.items()}
    return UserSettings(users.header, users.field or "", users.rate and users.rate.read(), users.quota_mib, keys)


def _settings(name: str, table: _ClientTable, path: Path, oauth: OAuthSettings | None) -> ClientSettings:
    if bool(table.key_sha256) == bool(table.claims):
        raise ConfigurationError(f"clients.{name} needs either key_sha256 or claims")
    if table.claims and oauth is None:
        raise ConfigurationError(
            f"clients.{name} has claims, which need a table [oauth] with an issuer and an audience"
        )
    if table.claims and table.approver_key and "sub" not in table.claims:
        raise ConfigurationError(
            f"several users can share clients.{name}, so it cannot have an approver_key. Add `sub` to its claims"
        )
    budget = table.budget and table.budget.read(name)
    if table.users and table.users.budget:
        budget = with_user_limit(budget, table.users.budget.read(name))
    return ClientSettings(
        name=_checked_name(name),
        key_sha256=table.key_sha256,
        claims=table.claims,
        oauth=oauth if table.claims else None,
        quota_mib=table.quota_mib,
        agents=table.agents,
        rate=table.rate and table.rate.read(),
        budget=budget,
        users=_user_settings(name, table, path),
        approver_key=path.parent / Path(table.approver_key).expanduser() if table.approver_key else None,
    )

"""Reads and extends ``clients.toml``, which lists the clients of a gateway. The file holds only hashes of keys."""

from __future__ import annotations

import json
import os
import re
import secrets
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from .._file_operations import lock
from .._subjects import check_name
from ..conversations import Budget
from ..errors import ConfigurationError
from ..limits import Rate

LONGEST_NAME = 64
HEADER = """\
# The clients of an agentbus gateway. Changes take effect within 5 s. Optional settings of a client:
#   agents = ["assistant"]             the agents that it may use (default: all that the gateway serves)
#   rate = { per_s = 5, burst = 20 }   its HTTP requests (default: no limit)
#   budget = { cents = 500 }           or tokens, or calls: what its model calls may cost (default: no limit)
#   approver_key = "anna.key"          lets it approve its own calls in an MCP client
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientSettings:
    """One client of the file. If `agents` is None, the client may use all agents that the gateway serves."""

    name: str
    key_sha256: str = ""
    agents: Sequence[str] | None = None
    rate: Rate | None = None
    budget: Budget | None = None
    approver_key: Path | None = None


class _Table(BaseModel):
    model_config = ConfigDict(extra="forbid", strict=True)


class _RateTable(_Table):
    per_s: float
    burst: int = 20


class _BudgetTable(_Table):
    name: str = ""
    cents: float | None = None
    tokens: int | None = None
    calls: int | None = None
    per: str = "agent"


class _ClientTable(_Table):
    key_sha256: str = Field(pattern="^[0-9a-f]{64}$")
    agents: list[str] | None = None
    rate: _RateTable | None = None
    budget: _BudgetTable | None = None
    approver_key: str = ""


class _ClientsDocument(_Table):
    clients: dict[str, _ClientTable] = {}


def hash_of(key: str) -> str:
    """Keys are 256 random bits, so a fast hash without a salt is enough."""
    return sha256(key.encode()).hexdigest()


def first_problem(error: ValidationError) -> str:
    """Describe the first problem without quoting the value, which may be a secret."""
    problem = error.errors()[0]
    return f"{'.'.join(map(str, problem['loc'])) or 'the document'}: {problem['msg']}"


def read_text(path: Path) -> str:
    try:
        return path.read_text("utf-8-sig", "replace")
    except OSError as error:
        raise ConfigurationError(
            f"cannot read the clients file {path} ({error.strerror}). "
            f"Create it with: agentbus gateway --new-client NAME --clients {path}"
        ) from None


def parse_clients(text: str, path: Path) -> list[ClientSettings]:
    """Raises `ConfigurationError`, which names the file and the wrong setting."""
    try:
        tables = _ClientsDocument.model_validate(tomllib.loads(text)).clients
        clients = [_settings(name, table, path) for name, table in tables.items()]
    except (ValueError, RecursionError, ConfigurationError) as error:
        problem = first_problem(error) if isinstance(error, ValidationError) else error
        raise ConfigurationError(f"the clients file {path} is not valid: {problem}. Correct the file") from None
    if len({client.key_sha256 for client in clients}) < len(clients):
        raise ConfigurationError(f"two clients in {path} have the same key. Give each client its own key")
    return clients


def mentions(text: str, key_sha256: str) -> bool:
    """Whether a file that cannot be parsed still has this hash outside of comments."""
    return key_sha256 in re.sub("#.*", "", text)


def add_client(path: Path, name: str, agents: Sequence[str]) -> str:
    """Append a client to the file, which is created if necessary, and return the client's new key."""
    key = f"agentbus_{secrets.token_urlsafe(32)}"
    entry = f'\n[clients.{_checked_name(name)}]\nkey_sha256 = "{hash_of(key)}"\n'
    if agents:
        entry += f"agents = {json.dumps([check_name(agent, 'agent') for agent in agents])}\n"
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "w") as file:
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


def _settings(name: str, table: _ClientTable, path: Path) -> ClientSettings:
    terms: dict[str, Any] | None = table.budget.model_dump() if table.budget else None
    return ClientSettings(
        name=_checked_name(name),
        key_sha256=table.key_sha256,
        agents=table.agents,
        rate=Rate(per_s=table.rate.per_s, burst=table.rate.burst) if table.rate else None,
        budget=Budget(terms.pop("name") or name, **terms) if terms else None,
        approver_key=path.parent / Path(table.approver_key).expanduser() if table.approver_key else None,
    )

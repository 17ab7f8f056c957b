"""The list of the join tokens that were created in a realm's folder: ``join-tokens.json``.

The file holds no secret, and only the operator's commands read it. Enrollers find a token's limits in the token itself,
and its revocation among the realm's revoked keys.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass

from ...errors import ConfigurationError
from .._credentials import read_secret, write_secret
from ._operator_folder import RealmFolder

TOKENS = "join-tokens.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinTokenRecord:
    """What the operator knows about a join token.

    Attributes:
        key: The token's public NKEY.
        granter: The public NKEY that has signed its grant. It is empty for a token that is known only from its nodes.
        agents: The allowed agents, ``*`` for any agent, or None if they are unknown.
        expires_s: The expiry time in seconds since 1970, or 0 if it was not recorded.
    """

    key: str
    granter: str = ""
    label: str = ""
    agents: list[str] | None = None
    gateway: bool = False
    expires_s: int = 0


def read_token_records(realm: RealmFolder) -> list[JoinTokenRecord]:
    """Return the tokens in the order of their creation. Raises `ConfigurationError`."""
    path, remedy = realm.folder / TOKENS, "restore it from a backup, or delete it, which invalidates no token"
    try:
        return [JoinTokenRecord(**each) for each in json.loads(read_secret(path, remedy))] if path.exists() else []
    except ValueError, TypeError:
        raise ConfigurationError(f"{path} is damaged. {remedy.capitalize()}.") from None


def add_token_record(realm: RealmFolder, record: JoinTokenRecord) -> None:
    """Add a token unless it is listed already. Raises `ConfigurationError`."""
    with realm.exclusive():
        records = read_token_records(realm)
        if all(each.key != record.key for each in records):
            write_secret(realm.folder / TOKENS, json.dumps([*map(asdict, (*records, record))], indent=1) + "\n")

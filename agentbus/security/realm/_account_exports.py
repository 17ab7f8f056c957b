"""The exports and imports between the account of a realm's users and that of its streams. Pure.

A client of JetStream chooses the reply subject, and the broker checks no permission there. In one account, a stream
would store an answer that comes to one of its subjects, and so a client could write where it may not. So the streams
are in an account of their own, which has no users. The users' account imports the subjects that it needs. Answers come
back into the users' account, where nothing is stored.

Reference: NATS documentation, "Streams and services across accounts".
"""

from __future__ import annotations

SERVICES = ("$JS.API.>", "$JS.ACK.>", "$JS.FC.>", "$KV.>")
KINDS = ("log", "dead", "seen", "content", "epochs", "shard")
"""The kinds of streams with subjects below the realm's name."""


def exports_of(realm: str) -> list[dict[str, str]]:
    """The exports of the streams' account: storing, JetStream's API, and the messages for followers."""
    services = [*SERVICES, *(f"{realm}.{kind}.>" for kind in KINDS)]
    inboxes = f"{realm}.in.>"
    return [
        *({"name": each, "subject": each, "type": "service", "response_type": "Stream"} for each in services),
        {"name": inboxes, "subject": inboxes, "type": "stream"},
    ]


def imports_of(realm: str, account: str) -> list[dict[str, str]]:
    """The matching imports of the users' account, from `account`, a public key."""
    return [
        {**{key: each[key] for key in ("name", "subject", "type")}, "account": account} for each in exports_of(realm)
    ]

"""Identifies the users behind one API key, and applies the rates of clients and users."""

from __future__ import annotations

import re
from math import ceil
from urllib.parse import parse_qsl

from starlette.datastructures import Headers
from starlette.exceptions import HTTPException

from ..limits import Bucket
from ..users import User
from ._calls import Caller
from ._clients import Client

LONGEST_USER = 255
_NOT_A_NAME = re.compile(r"\{\{.*\}\}|\$\{.*\}|[\x00-\x1f\x7f]")
"""A chat program that fails to fill in its template sends the same placeholder for everybody."""


def name_in_header(headers: Headers, header: str) -> str:
    """Return the header's value. It is empty if there are several, because the user may have sent one of them."""
    values = headers.getlist(header) if header else []
    return _decoded(values[0], f"the header {header}") if len(values) == 1 else ""


def name_in_query(query: bytes, field: str) -> str:
    """Return the value of a query parameter, or an empty string."""
    values = dict(parse_qsl(query.decode("latin-1"), encoding="latin-1"))
    return _decoded(values.get(field, ""), f"the query parameter `{field}`")


def _decoded(value: str, place: str) -> str:
    """Decode a name that has one character for each of its bytes, as Starlette's headers do."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeDecodeError:
        raise HTTPException(400, f"the user's name in {place} is not UTF-8. Encode the name as UTF-8") from None


def identify(caller: Caller, name: object) -> None:
    """Set the user that the client has named, or refuse the request. An OAuth issuer never starts with ``client:``."""
    client, users = caller.client, caller.client.settings.users
    if not isinstance(name, str) or not name.strip() or len(name) > LONGEST_USER:
        place = f"one header {users.header}" if users.header else "the field `user`, which only OpenAI's APIs have"
        text = f"the client {client.name!r} must name its user. Send 1 to {LONGEST_USER} characters in {place}"
        raise HTTPException(400, text)
    if _NOT_A_NAME.search(name):
        raise HTTPException(400, f"the user {name!r} has a placeholder or a control character. Send the user's id")
    caller.set_user(User(f"client:{client.name}", name))
    check_user_rate(caller)


def check_client_rate(client: Client) -> None:
    if client.tokens is not None and not client.tokens.take(1, client.ctx.now()):
        raise _too_fast(f"the client {client.name!r}", client.tokens)


def check_user_rate(caller: Caller) -> None:
    """Call this after `check_client_rate`."""
    client, now = caller.client, caller.client.ctx.now()
    if caller.user and client.user_tokens is not None:
        tokens = client.user_tokens.of(caller.owner, now)
        if not tokens.take(1, now):
            if client.tokens is not None:  # Return the client's token, so that one user cannot lock out the others.
                client.tokens.take(-1, now)
            raise _too_fast(f"the user {caller.user.subject!r}", tokens)


def _too_fast(sender: str, tokens: Bucket) -> HTTPException:
    wait_s = max(1, ceil(tokens.retry_s()))
    text = f"{sender} has exceeded its rate. Try again in {wait_s} s"
    return HTTPException(429, text, {"Retry-After": str(wait_s), "x-should-retry": "true"})

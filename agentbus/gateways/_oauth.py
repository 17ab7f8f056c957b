"""Verifies the access tokens of an outside OAuth provider. The gateway is only a resource server, and issues no tokens.

Keys come only from the key set that the configured issuer's metadata names. The headers with which a token could name
its own key, such as ``jku`` and ``jwk``, are never read.

A request without a token gets status 401, with the address of the protected-resource metadata (RFC 9728), which names
the provider. A token also gets 401 if it has expired, has another audience or issuer, has no subject, is unsigned, or
is signed with a shared secret or an unpublished key. A valid token that matches no client gets 403, with the error
``insufficient_scope`` if only a scope is missing. A request that has started continues after its token has expired.

A provider signs other tokens with the same keys, and these get 401: ID tokens, logout tokens, and tokens that are bound
to a key of their holder (DPoP or mutual TLS). Many access tokens have the type ``JWT`` or no type, as ID tokens do, so
the claims are checked too.

RSA, ECDSA and EdDSA signatures are accepted. The keys are fetched again after 5 minutes, or when a token names an
unknown key. If they could not be fetched since the start, or for an hour, requests get status 503.

References: RFC 9068 (JWT access tokens), RFC 8414 (server metadata), RFC 8725 (JWT best current practices).
"""

from __future__ import annotations

import asyncio
import re
from base64 import urlsafe_b64decode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Any
from urllib.parse import urlsplit

import httpx
import jwt
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from .._web import is_loopback
from ..agents._handler_context import Context
from ..errors import NoResponders, Unauthorized

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
GENERIC_TYPES = ("jwt", "jose")
"""The values of the header ``typ`` that any token may have, without the optional prefix ``application/``."""
SCOPE_CLAIMS = ("scope", "scp")
_SCOPE = re.compile(r"[!#-\[\]-~]+")
_KIND_CLAIMS = ("typ", "token_use", "token_type", "tokenName")
"""The claims in which providers state the kind of a token."""
_ACCESS_KINDS = ("bearer", "access", "access_token")
_OTHER_KINDS = ("id", "id_token", "logout", "logout_token", "refresh", "refresh_token", "offline", "dpop")
_HASH_CLAIMS = ("at_hash", "c_hash", "s_hash")
FRESH_S = 300.0
"""Seconds after which the keys are fetched again, so that a withdrawn key stops working."""
STALE_S = 3600.0
"""Seconds for which the keys are still used while the provider is unreachable."""
PAUSE_S = 5.0
"""Seconds between two fetches. Anyone can send tokens with unknown keys."""
FETCH_S = 5.0
SKEW_S = 60.0
"""Seconds by which the provider's clock may be ahead. An expired token gets no extra time."""


class InsufficientScope(Exception):
    """A valid token would match a client if it had all of `scopes`."""

    def __init__(self, scopes: Sequence[str]) -> None:
        super().__init__(f"the token lacks a required scope. Sign in again with these scopes: {' '.join(scopes)}")
        self.scopes = scopes


@dataclass(frozen=True, slots=True)
class OAuthSettings:
    """The table ``oauth`` of the clients file."""

    issuer: str
    audience: tuple[str, ...]
    scopes: tuple[str, ...] = ()


def is_secure_url(url: str) -> bool:
    with suppress(ValueError):
        parts = urlsplit(url)
        return bool(parts.hostname) and (
            parts.scheme == "https" or (parts.scheme == "http" and is_loopback(parts.hostname or ""))
        )
    return False


def has_claims(token: Mapping[str, Any], wanted: Mapping[str, str | bool]) -> bool:
    """Whether a token has all wanted values. A list, or the words of a scope, must contain the wanted value."""

    def has(name: str, value: str | bool) -> bool:
        found: Any = token.get(name)
        if name in SCOPE_CLAIMS and isinstance(found, str):
            found = found.split()
        values: list[Any] = found if isinstance(found, list) else [found]  # pyright: ignore[reportUnknownVariableType]
        return any(type(each) is type(value) and each == value for each in values)

    return all(has(name, value) for name, value in wanted.items())


def scopes_to_match(token: Mapping[str, Any], wanted: Mapping[str, str | bool]) -> list[str]:
    """Return the wanted scopes, or an empty list if a token with these scopes would still lack a wanted value."""
    scopes = {name: str(wanted[name]) for name in SCOPE_CLAIMS if name in wanted}
    matches = all(map(_SCOPE.fullmatch, scopes.values())) and has_claims({**token, **scopes}, wanted)
    return list(scopes.values()) if matches else []


def _is_dex_subject(subject: str) -> bool:
    """Return whether a subject has the format of Dex, which is a protobuf message of two strings in base64url."""
    try:
        fields = UnknownFieldSet(Empty.FromString(urlsafe_b64decode(subject + "==")))
    except ValueError, DecodeError:
        return False
    return [(field.field_number, type(field.data)) for field in fields] == [(1, bytes), (2, bytes)]


def _check_bearer_access_token(header: Mapping[str, Any], claims: Mapping[str, Any]) -> None:
    """Raise `InvalidTokenError` for a token that the provider has issued for another purpose."""
    if "cnf" in claims:
        raise jwt.InvalidTokenError("it is sender-constrained, but the gateway accepts only bearer tokens")
    media_type = str(header.get("typ") or "jwt").lower().removeprefix("application/")
    kinds = {str(claims.get(name)).lower() for name in _KIND_CLAIMS}
    is_typed = media_type.rpartition("-")[2] == "at+jwt"  # A vendor may add a prefix.
    if is_typed or not kinds.isdisjoint(_ACCESS_KINDS):
        id_claims = ()
    elif _is_dex_subject(claims["sub"]):  # Dex builds its access tokens as ID tokens without a code hash.
        id_claims = ("c_hash",)
    elif any(name in claims for name in SCOPE_CLAIMS):  # Some providers copy the nonce into their access tokens.
        id_claims = _HASH_CLAIMS
    else:
        id_claims = (*_HASH_CLAIMS, "nonce")
    if (
        not (is_typed or media_type in GENERIC_TYPES)
        or not kinds.isdisjoint(_OTHER_KINDS)
        or isinstance(claims.get("events"), dict)
        or any(name in claims for name in id_claims)
    ):
        raise jwt.InvalidTokenError("it is an ID token, a logout token or another token that is not an access token")


class TokenVerifier:
    """Verifies the tokens of one provider, and caches the provider's keys."""

    def __init__(self, ctx: Context, settings: OAuthSettings) -> None:
        self.settings = settings
        self._ctx = ctx
        self._keys: list[tuple[dict[str, Any], jwt.PyJWK]] = []
        self._fetched_at = self._tried_at = -inf
        self._fetching = asyncio.Lock()

    async def verify(self, token: str) -> dict[str, Any]:
        """Return the claims of a valid token.

        Raises:
            Unauthorized: The token is not valid.
            NoResponders: The provider's keys are not available.
        """
        try:
            header = jwt.get_unverified_header(token)
            if header.get("alg") not in ALGORITHMS:
                raise jwt.InvalidAlgorithmError("it is not signed with an asymmetric algorithm")
            if self._ctx.now() - self._fetched_at > FRESH_S or not self._keys_for(header):
                await self._refresh()
            for key in self._keys_for(header):
                with suppress(jwt.InvalidSignatureError, jwt.InvalidKeyError, TypeError):  # The key has another type.
                    return self._claims(token, key, header)
            raise jwt.InvalidSignatureError("it is not signed with a key of the issuer")
        except (jwt.PyJWTError, ValueError, RecursionError) as error:
            raise Unauthorized(f"the token is not valid ({str(error)[:200]}). Sign in again") from None

    def _keys_for(self, header: Mapping[str, Any]) -> list[Any]:
        return [
            key.key
            for published, key in self._keys
            if header.get("kid") in (None, key.key_id) and published.get("alg", header["alg"]) == header["alg"]
        ]

    def _claims(self, token: str, key: Any, header: Mapping[str, Any]) -> dict[str, Any]:
        claims = jwt.decode(
            token,
            jwt.Key.load(key, header["alg"]),
            algorithms=[header["alg"]],
            issuer=[self.settings.issuer],
            audience=self.settings.audience,
            leeway=SKEW_S,
            options={"require": ["exp", "iss", "aud", "sub"]},
        )
        if not float(claims["exp"]) > self._ctx.clock():
            raise jwt.ExpiredSignatureError("it has expired")
        if not isinstance(claims["sub"], str) or not claims["sub"].encode():
            raise jwt.InvalidTokenError("it has no subject")
        _check_bearer_access_token(header, claims)
        return claims

    async def _refresh(self) -> None:
        async with self._fetching:
            if self._ctx.now() - self._tried_at >= PAUSE_S:
                try:
                    async with asyncio.timeout(FETCH_S):
                        self._keys, self._fetched_at = await self._fetch_keys(), self._ctx.now()
                except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError, LookupError, TypeError) as error:
                    issuer = self.settings.issuer
                    self._ctx.log.error("cannot fetch the keys of the OAuth issuer", issuer=issuer, error=repr(error))
                self._tried_at = self._ctx.now()
        if self._ctx.now() - self._fetched_at > STALE_S:
            raise NoResponders("the gateway cannot fetch the keys of its OAuth provider. Try again later")

    async def _fetch_keys(self) -> list[tuple[dict[str, Any], jwt.PyJWK]]:
        issuer = self.settings.issuer
        scheme, host, path, _, _ = urlsplit(issuer.rstrip("/"))
        async with httpx.AsyncClient(timeout=FETCH_S) as http:
            response = await http.get(f"{scheme}://{host}{path}/.well-known/openid-configuration")
            if not response.is_success:
                response = await http.get(f"{scheme}://{host}/.well-known/oauth-authorization-server{path}")
            metadata = response.raise_for_status().json()
            if metadata["issuer"] != issuer:
                raise ValueError(f"the provider's name is {metadata['issuer']!r}. Write exactly that as the issuer")
            if not is_secure_url(str(metadata["jwks_uri"])):
                raise ValueError(f"the provider's jwks_uri {metadata['jwks_uri']!r} does not use HTTPS")
            published: list[dict[str, Any]] = (await http.get(metadata["jwks_uri"])).raise_for_status().json()["keys"]
        keys: list[tuple[dict[str, Any], jwt.PyJWK]] = []
        for each in map(dict[str, Any], published):
            if each.get("kty") != "oct" and each.get("use", "sig") == "sig":
                with suppress(jwt.PyJWTError, ValueError):  # A key of an unknown type must not hide the others.
                    keys.append((each, jwt.PyJWK(each)))
        return keys

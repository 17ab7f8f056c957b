"""Tokens of an OAuth provider, and their users. tests/interop/check_gateways.py signs in at a complete provider.

These tests check a guarantee of SECURITY.md: a gateway accepts only access tokens that the issuer has signed, and
keeps their users apart.
"""

import json
import time
from contextlib import asynccontextmanager
from functools import partial

import httpx
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.algorithms import ECAlgorithm
from starlette.responses import JSONResponse
from starlette.routing import Route

from agentbus import Agent, Node, rpc
from agentbus._web import WebServer, web_app
from agentbus.conversations import Ask, Part
from agentbus.errors import ConfigurationError
from agentbus.gateways import Gateway, _clients, _oauth
from agentbus.gateways._clients_file import add_client, parse_clients

from .desk import office
from .shop import bearer, mcp_client

AUDIENCE = "https://bus.example/mcp"
SECRET = b"s" * 32
FILE = """
[oauth]
issuer = "{issuer}"
audience = "https://bus.example/mcp"
scopes = ["agents"]

[clients.boss]
claims = {{ sub = "carla" }}

[clients.staff]
claims = {{ groups = "staff", scope = "agents" }}
"""


class Issuer:
    """Publishes a key, and signs tokens."""

    def __init__(self):
        self.url, self.key, self.fetches = "", ec.generate_private_key(ec.SECP256R1()), 0
        self.keys_url = ""

    async def metadata(self, request):
        return JSONResponse({"issuer": self.url, "jwks_uri": self.keys_url or f"{self.url}/keys"})

    async def keys(self, request):
        self.fetches += 1
        shared = {"kty": "oct", "k": jwt.utils.base64url_encode(SECRET).decode()}
        return JSONResponse({"keys": [{"kty": "new"}, shared, ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)]})

    def token(self, sub="anna", *, key=None, algorithm="ES256", headers=None, **claims):
        usual = {"iss": self.url, "aud": AUDIENCE, "exp": time.time() + 600, "groups": ["staff"], "scope": "a agents"}
        claims = {name: value for name, value in (usual | {"sub": sub} | claims).items() if value is not None}
        signing_key = None if algorithm == "none" else jwt.Key.load(key or self.key, algorithm)
        return jwt.encode(claims, signing_key, algorithm, headers)


@asynccontextmanager
async def running_issuer(path):
    issuer = Issuer()
    routes = [Route("/.well-known/oauth-authorization-server", issuer.metadata), Route("/keys", issuer.keys)]
    async with WebServer(web_app(routes)) as issuer.server:
        issuer.url = issuer.server.url
        path.write_text(FILE.format(issuer=issuer.url))
        yield issuer


@asynccontextmanager
async def with_issuer(path, **options):
    async with running_issuer(path) as issuer, office(clients=path, **options) as (site, door):
        yield issuer, site, door


@pytest.fixture
def path(tmp_path):
    return tmp_path / "clients.toml"


async def status(door, token):
    return (await door.http.get("/v1/models", headers=bearer(token))).status_code


async def test_only_a_valid_token_of_a_listed_user_is_accepted(path):
    other = ec.generate_private_key(ec.SECP256R1())
    own_key = {"jwk": ECAlgorithm.to_jwk(other.public_key(), as_dict=True)}
    async with with_issuer(path) as (issuer, _, door):
        assert await status(door, issuer.token()) == 200
        for token in (
            issuer.token(exp=time.time() - 1),
            issuer.token(exp=None),
            issuer.token(nbf=time.time() + 600),
            issuer.token(algorithm="none"),
            issuer.token(algorithm="HS256", key=SECRET),
            issuer.token(key=other, headers=own_key),
            issuer.token(headers={"kid": "unknown"}),
            issuer.token(aud="https://other.example"),
            issuer.token(aud=None),
            issuer.token(iss=issuer.url[:-1]),
            issuer.token(sub=None),
            "a.b.c",
        ):
            assert await status(door, token) == 401
        for claims in ({"groups": ["guests"]}, {"groups": "staffer"}, {"scope": "no-agents"}):
            assert await status(door, issuer.token(**claims)) == 403
        assert issuer.fetches == 1


async def test_only_bearer_access_tokens_are_accepted(path):
    accepted = [
        *({"headers": {"typ": kind}} for kind in ("JWT", None, "at+jwt", "application/AT+JWT")),
        {"nonce": "1", "scp": ["agents"]},
        {"nonce": "1", "typ": "Bearer"},
        {"token_use": "access", "auth_time": 1, "events": ["fair"]},
    ]
    refused = [
        *({"headers": {"typ": kind}} for kind in ("id_token+jwt", "logout+jwt", "dpop+jwt", "secevent+jwt", 7)),
        {"nonce": "1"},
        {"at_hash": "x"},
        {"c_hash": "x"},
        {"typ": "ID"},
        {"typ": "Refresh"},
        {"token_use": "id"},
        {"events": {"http://schemas.openid.net/event/backchannel-logout": {}}},
        {"cnf": {"jkt": "x"}, "headers": {"typ": "at+jwt"}},
        {"cnf": {"x5t#S256": "x"}},
    ]
    async with with_issuer(path) as (issuer, _, door):
        for expected, tokens in ((200, accepted), (401, refused)):
            for claims in tokens:
                assert await status(door, issuer.token("carla", scope=None, **claims)) == expected, claims


async def test_access_tokens_of_common_providers_are_told_from_their_id_tokens(path):
    untyped = {"headers": {"typ": None}}
    dex = {"sub": "CgVjYXJsYRIEbGRhcA", "at_hash": "x", "nonce": "1", **untyped}
    providers = {
        "Dex": (dex, {**dex, "c_hash": "x"}),
        "Keycloak": ({"typ": "Bearer", "nonce": "1", "scope": "email"}, {"typ": "ID", "at_hash": "x"}),
        "Entra, user": ({"scp": "read"}, {"nonce": "1"}),
        "Entra, application": ({"roles": ["read"]}, {"roles": ["read"], "c_hash": "x"}),
        "Auth0": ({"sub": "auth0|1", "scope": "read"}, {"sub": "auth0|1", "nonce": "1"}),
        "Okta": ({"scp": ["read"], **untyped}, {"at_hash": "x", **untyped}),
        "vendor's type": ({"headers": {"typ": "application/vendor-at+jwt"}}, {"headers": {"typ": "eat+jwt"}}),
        "stated kind": ({"token_use": "access", "at_hash": "x"}, {"sub": "zoë", "scope": "read", "at_hash": "x"}),
    }
    async with running_issuer(path) as issuer:
        path.write_text(f'{path.read_text()}\n[clients.all]\nclaims = {{ iss = "{issuer.url}" }}\n')
        async with office(clients=path) as (_, door):
            for name, tokens in providers.items():
                found = [await status(door, issuer.token(**{"scope": None, **claims})) for claims in tokens]
                assert found == [200, 401], name


async def test_api_key_does_not_receive_a_users_stored_reply(path):
    class Records(Agent):
        @rpc(Ask, Part, durable=lambda ask: ask.text)
        async def read(self, ask, ctx):
            yield Part(text=f"for {ctx.user.subject or ctx.sender}")

    async with running_issuer(path) as issuer, httpx.AsyncClient(trust_env=False, timeout=30) as http:
        keys = {"anna": issuer.token("anna"), "kiosk": add_client(path, "kiosk", [])}
        async with Node("memory://records", agents=[Records(), gateway := Gateway(["records"], port=0, clients=path)]):
            for name, key in keys.items():
                reply = await http.post(f"{gateway.url}/agents/records/read", json={"text": "7"}, headers=bearer(key))
                assert f"for {name}" in reply.text


async def test_missing_scope_is_named_if_it_would_grant_access(path):
    more = '[clients.admins]\nclaims = { groups = "admins", scp = "admin" }\n[clients.boss]'
    async with running_issuer(path) as issuer:
        path.write_text(path.read_text().replace("[clients.boss]", more))
        async with office(clients=path) as (_, door):
            for route, claims, scopes in (
                ("mcp", {"scope": "openid"}, "agents"),
                ("chat", {"scope": None}, "agents"),
                ("a2a", {"groups": ["admins"], "scp": ["read"]}, "agents admin"),
                ("http", {"groups": ["admins", "staff"], "scope": None}, "agents"),
            ):
                response = await door.post(route, "hello", bearer(issuer.token(**claims)))
                challenge = response.headers["www-authenticate"]
                assert response.status_code == 403
                assert challenge.startswith('Bearer error="insufficient_scope", resource_metadata="')
                assert challenge.endswith(f', scope="{scopes}"')
            guest = await door.post("mcp", "hello", bearer(issuer.token(groups=["guests"], scope=None)))
            assert (guest.status_code, guest.headers.get("www-authenticate")) == (403, None)


@pytest.mark.parametrize(
    ("keys_url", "expected"),
    [
        ("https://id.example/keys", (200, 1)),
        ("http://localhost/keys", (200, 1)),
        ("http://id.example/keys", (503, 0)),
        ("http://127.0.0.1.id.example/keys", (503, 0)),
        ("http://localhost@id.example/keys", (503, 0)),
        ("https://id.example/moved", (503, 0)),
    ],
)
async def test_keys_are_fetched_only_over_https_or_from_loopback(path, monkeypatch, keys_url, expected):
    async def provider(request):  # It answers for every host, so only the gateway's check can prevent a fetch.
        if request.url.path == "/moved":
            return httpx.Response(302, headers={"location": "http://id.example/keys"})
        serve = issuer.keys if request.url.path == "/keys" else issuer.metadata
        return httpx.Response(200, content=(await serve(request)).body)

    async with with_issuer(path) as (issuer, _, door):
        issuer.keys_url = keys_url
        monkeypatch.setattr(httpx, "AsyncClient", partial(httpx.AsyncClient, transport=httpx.MockTransport(provider)))
        assert (await status(door, issuer.token()), issuer.fetches) == expected


async def test_client_finds_the_provider_from_a_refusal(path):
    async with with_issuer(path, public_url="https://bus.example/team") as (issuer, _, door):
        challenge = (await door.http.post("/team/mcp")).headers["www-authenticate"]
        metadata = "/.well-known/oauth-protected-resource"
        assert challenge == f'Bearer resource_metadata="https://bus.example/team{metadata}/mcp", scope="agents"'
        for each in (f"/team{metadata}/mcp", f"{metadata}/team/mcp"):
            document = (await door.http.get(each)).json()
            assert (document["resource"], document["authorization_servers"]) == (
                "https://bus.example/team/mcp",
                [issuer.url],
            )


async def test_users_of_one_client_share_no_session_task_or_key(path):
    async with with_issuer(path) as (issuer, site, door):
        anna, bert = (bearer(issuer.token(name)) | {"A2A-Version": "1.0"} for name in ("anna", "bert"))
        await door.post("mcp", "secret", anna, agent="desk", session="s")
        assert [
            "secret" in (await door.post("a2a", "show", each, agent="desk", session="s")).text for each in (anna, bert)
        ] == [True, False]
        tasks = [
            (await door.post("a2a", "one", each | {"Idempotency-Key": "1"})).json()["task"] for each in (anna, bert)
        ]
        assert [(ask.user.issuer, ask.user.subject) for ask in site.clerk.asks] == [
            (issuer.url, "anna"),
            (issuer.url, "bert"),
        ]
        assert (await door.http.get(f"/a2a/clerk/tasks/{tasks[0]['id']}", headers=bert)).status_code == 404
        assert (await door.http.post(f"/a2a/clerk/tasks/{tasks[0]['id']}:cancel", headers=bert)).status_code == 404
        assert tasks[0]["id"] not in json.dumps((await door.http.get("/a2a/clerk/tasks", headers=bert)).json())
        for user, client in (("bert", "staff"), ("carla", "boss")):
            async with mcp_client(door.url, key=issuer.token(user)) as mcp:
                assert (await mcp.call_tool("who")).content[0].text == f"{client} {issuer.url} {user}"


async def test_keys_follow_the_provider_and_clients_follow_the_file(path, monkeypatch):
    monkeypatch.setattr(_oauth, "PAUSE_S", 0)
    monkeypatch.setattr(_oauth, "FRESH_S", 0)
    monkeypatch.setattr(_clients, "POLL_S", 0.01)
    async with with_issuer(path) as (issuer, _, door):
        old, issuer.key = issuer.token(), ec.generate_private_key(ec.SECP256R1())
        assert [await status(door, token) for token in (old, issuer.token())] == [401, 200]
        path.write_text(path.read_text().partition("[clients.staff]")[0])
        key = add_client(path, "dora", [])
        while await status(door, key) != 200:
            pass
        assert await status(door, issuer.token()) == 403
        await issuer.server.stop()
        assert await status(door, issuer.token("carla")) == 200
        monkeypatch.setattr(_oauth, "STALE_S", 0)
        assert await status(door, issuer.token("carla")) == 503


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (FILE.format(issuer="https://id.example") + 'approver_key = "a.key"', "several users can share clients.staff"),
        (FILE.format(issuer="http://id.example"), "must be an HTTPS address"),
        ('[clients.staff]\nclaims = { sub = "a" }', r"need a table \[oauth\]"),
        ("[clients.staff]\nclaims = {}", "clients.staff.claims"),
        ("[clients.staff]", "either key_sha256 or claims"),
    ],
)
def test_mistake_in_the_oauth_settings_is_named(path, text, says):
    with pytest.raises(ConfigurationError, match=says):
        parse_clients(text, path)

"""`McpTools` and `A2aAgent` keep what a server says, sign in with OAuth, and follow redirects within the origin."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager

import httpx2
import pytest
from a2a.client.auth import CredentialService
from mcp.client.oauth import ClientCredentialsAuth
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.routing import Route

from agentbus import Node
from agentbus._web import WebServer
from agentbus.conversations import Ask, Part
from agentbus.conversations.tools import CallTool, ToolResult
from agentbus.errors import (
    ConfigurationError,
    DeadlineExceeded,
    HandlerFailed,
    NoResponders,
    TurnCancelled,
    Unauthorized,
)
from agentbus.gateways import A2aAgent, McpTools

KEY = "a-long-secret-key"


def status(state, text=""):
    message = {"messageId": text, "role": "ROLE_AGENT", "parts": [{"text": text}]}
    return {"state": f"TASK_STATE_{state}", **({"message": message} if text else {})}


def task(state, text="", context="c"):
    return {"task": {"id": "t", "contextId": context, "status": status(state, text)}}


def update(state, text=""):
    return {"statusUpdate": {"taskId": "t", "contextId": "c", "status": status(state, text)}}


def artifact(*parts):
    return {"artifactUpdate": {"taskId": "t", "contextId": "c", "artifact": {"artifactId": "a", "parts": parts}}}


class Partner:
    """An A2A agent, an MCP server and their authorization server. `replies` has the next replies to calls."""

    def __init__(self):
        self.url, self.token, self.card_path = "", "", "/agent/rpc"
        self.replies, self.messages = [], []
        self.headers = []
        self.app = Starlette(
            routes=[
                Route("/agent/.well-known/agent-card.json", self.card),
                Route("/agent/rpc", self.a2a, methods=["POST"]),
                Route("/mcp", self.mcp, methods=["POST"]),
                Route("/moved/{status:int}/{rest:path}", self.moved, methods=["GET", "POST"]),
                Route("/.well-known/oauth-authorization-server", self.metadata),
                Route("/token", self.issue, methods=["POST"]),
            ]
        )
        self.moved_to = ""

    async def moved(self, request: Request):
        return RedirectResponse(f"{self.moved_to}/{request.path_params['rest']}", request.path_params["status"])

    async def metadata(self, request):
        return JSONResponse({"issuer": self.url, "token_endpoint": f"{self.url}/token"})

    async def issue(self, request):
        if self.token != KEY:
            return JSONResponse({"error": "invalid_client"}, 401)
        return JSONResponse({"access_token": KEY, "token_type": "Bearer", "expires_in": 600})

    def refusal(self, request):
        self.headers += request.headers.values()
        given = request.headers.get("authorization", "")
        if self.token and given != f"Bearer {self.token}":
            return JSONResponse({"error": f"invalid_token {given}"}, 401, {"WWW-Authenticate": "Bearer"})
        return None

    async def card(self, request):
        interface = {"url": self.url + self.card_path, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
        security = {
            "securitySchemes": {"key": {"httpAuthSecurityScheme": {"scheme": "Bearer"}}},
            "securityRequirements": [{"schemes": {"key": {}}}],
        }
        return JSONResponse({"supportedInterfaces": [interface], "capabilities": {"streaming": True}, **security})

    async def a2a(self, request):
        call = await request.json()
        if refusal := self.refusal(request):
            return refusal
        if call["method"] == "CancelTask":
            return JSONResponse({"jsonrpc": "2.0", "id": call["id"], "result": task("CANCELED")["task"]})
        self.messages.append(call["params"]["message"])
        reply = self.replies.pop(0) if self.replies else [task("COMPLETED", "Done.")]
        if isinstance(reply, Response):
            return reply
        events = (json.dumps({"jsonrpc": "2.0", "id": call["id"], "result": each}) for each in reply)
        return Response("".join(f"data: {each}\n\n" for each in events), media_type="text/event-stream")

    async def mcp(self, request):
        call = await request.json()
        if refusal := self.refusal(request):
            return refusal
        if call["method"] == "tools/call" and self.replies:
            return self.replies.pop(0)
        about = {"name": "partner", "version": "1"}
        result = {
            "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": about},
            "tools/list": {"tools": [{"name": "work", "inputSchema": {"type": "object"}}]},
            "tools/call": {"content": [{"type": "text", "text": "Done."}]},
        }.get(call["method"])
        reply = {"result": result} if result else {"error": {"code": -32601, "message": "unknown method"}}
        return JSONResponse({"jsonrpc": "2.0", "id": call["id"], **reply}) if "id" in call else Response(None, 202)


@asynccontextmanager
async def serving():
    made = Partner()
    async with WebServer(made.app) as server:
        made.url = server.url
        yield made


@pytest.fixture
async def partner():
    async with serving() as made:
        yield made


def hosting(agent):
    return Node("memory://", agents={"far": agent})


async def answer(node, text="Go.", **more):
    return (await node.request(Ask(text=text, session="s", **more), Part, to="far", timeout_s=30)).text


async def work(node):
    return (await node.request(CallTool(name="work"), ToolResult, to="far", timeout_s=30)).text


async def test_refused_key_is_reported_with_its_status_and_is_not_repeated(partner):
    partner.token, headers = "another", {"Authorization": f"Bearer {KEY}"}
    expected = (
        'HTTP status 401 Unauthorized ({"error":"invalid_token Bearer (secret)"}). The server has refused the '
        "credentials. Check headers= or auth="
    )
    async with hosting(McpTools(f"{partner.url}/mcp", headers=headers)) as node:
        assert await work(node) == f"work was not called, because its MCP server cannot be used: MCPError: {expected}"
    async with hosting(A2aAgent(f"{partner.url}/agent", headers=headers)) as node:
        with pytest.raises(Unauthorized) as raised:
            await answer(node)
        assert expected in str(raised.value)


async def test_mcp_call_reports_the_http_status(partner):
    partner.replies = [Response("Slow\ndown.", 429, {"Retry-After": "7"})]
    async with hosting(McpTools(f"{partner.url}/mcp")) as node:
        assert (await work(node)).endswith("HTTP status 429 Too Many Requests (Slow down.), Retry-After: 7")
        assert await work(node) == "Done."


@pytest.mark.parametrize(
    ("code", "error"), [(503, NoResponders), (504, DeadlineExceeded), (424, DeadlineExceeded), (500, HandlerFailed)]
)
async def test_a2a_outage_reports_the_status_and_keeps_the_waiting_task(partner, code, error):
    partner.replies = [[task("INPUT_REQUIRED", "Which day?")], Response("Back soon.", code)]
    async with hosting(A2aAgent(f"{partner.url}/agent")) as node:
        assert await answer(node) == "Which day?"
        with pytest.raises(error, match=rf"HTTP status {code} .*\(Back soon\.\)"):
            await answer(node, "Monday.")
        assert await answer(node, "Monday.") == "Done."
    assert [message.get("taskId") for message in partner.messages] == [None, "t", "t"]


async def test_a2a_task_that_the_server_has_forgotten_is_not_sent_again(partner):
    unknown = JSONResponse({"jsonrpc": "2.0", "id": None, "error": {"code": -32001, "message": "No such task."}})
    partner.replies = [[task("INPUT_REQUIRED", "Which day?")], unknown]
    async with hosting(A2aAgent(f"{partner.url}/agent")) as node:
        await answer(node)
        with pytest.raises(HandlerFailed, match="No such task"):
            await answer(node)
        await answer(node)
    assert (partner.messages[-1].get("taskId"), partner.messages[-1]["contextId"]) == (None, "c")


async def test_a2a_status_messages_data_and_files_reach_the_caller(partner):
    parts = [{"text": "Ticket:"}, {"data": {"seat": "a"}}, {"raw": "AAAA", "filename": "ticket.pdf"}]
    partner.replies = [
        [
            task("WORKING", "Searching."),
            update("AUTH_REQUIRED", "Sign in at /consent"),
            artifact(*parts),
            update("COMPLETED", "One seat was free."),
        ],
        [task("WORKING"), artifact({"text": "Yes."}), update("COMPLETED", "Yes.")],
        [task("WORKING", "It is sunny."), update("COMPLETED")],
        [task("CANCELED", "The shop has closed.")],
    ]
    async with hosting(A2aAgent(f"{partner.url}/agent")) as node:
        async with node.stream(Ask(text="Book."), Part, to="far") as reply:
            assert [part async for part in reply] == [
                Part(status="Searching."),
                Part(text="Sign in at /consent", waits_for="authorization"),
                Part(text='\nTicket:\n{"seat": "a"}\n[file left out: ticket.pdf, 3 bytes]'),
                Part(text="\nOne seat was free."),
            ]
        assert [await answer(node), await answer(node)] == ["Yes.", "It is sunny."]
        with pytest.raises(TurnCancelled, match="The shop has closed"):
            await answer(node)


def history(*texts, temporary=False):
    messages = [Ask.Message(role=("user", "assistant")[at % 2], text=text) for at, text in enumerate(texts)]
    return Ask.History(messages=messages, temporary=temporary)


async def test_a2a_conversation_continues_only_while_it_matches_the_supplied_history(partner):
    async with hosting(A2aAgent(f"{partner.url}/agent")) as node:
        assert (await node.describe("far")).behavior_for(Ask).history
        await answer(node, "One.", history=history())
        await answer(node, "A title, please.", history=history())
        await answer(node, "Two.", history=history("One.", "Done.", temporary=True))
        await answer(node, "Two.", history=history("One.", "Done."))
        await answer(node, "Two.", history=history("x" * 300_000, "Edited."), system_messages=["Be brief."])
    first, title, single, matching, edited = (
        (each.get("contextId"), each["parts"][0]["text"]) for each in partner.messages
    )
    assert (first, title, matching) == ((None, "One."), (None, "A title, please."), ("c", "Two."))
    assert single == (
        None,
        "The conversation so far:\n\nuser: One.\n\nassistant: Done.\n\nThe user's new message:\n\nTwo.",
    )
    assert edited[0] is None
    assert "Be brief.\n\n[1 earlier messages left out]\n\nassistant: Edited.\n\n" in edited[1]
    assert not any("metadata" in each for each in partner.messages)


@pytest.mark.parametrize("code", [301, 307])
async def test_redirects_are_followed_only_within_the_origin(partner, code):
    partner.token, partner.card_path = KEY, f"/moved/{code}/agent/rpc"
    base, headers = f"{partner.url}/moved/{code}", {"Authorization": f"Bearer {KEY}"}
    async with hosting(McpTools(f"{base}/mcp", headers=headers)) as node:
        assert await work(node) == "Done."
    async with hosting(A2aAgent(f"{base}/agent", headers=headers)) as node, serving() as other:
        assert await answer(node) == "Done."
        partner.moved_to = other.url
        with pytest.raises(HandlerFailed, match=f"The redirect to {other.url}/agent/rpc was not followed"):
            await answer(node)
        assert other.messages == []
    async with hosting(McpTools(f"{base}/mcp", headers=headers)) as node:
        assert f"{other.url}/mcp not followed" in await work(node)


async def test_oauth_provider_of_the_sdk_signs_in(partner):
    def auth(url):
        return ClientCredentialsAuth(url, issuer=partner.url, client_id="me", client_secret="secret", scopes=[])

    partner.token, mcp, agent = KEY, f"{partner.url}/mcp", f"{partner.url}/agent"
    async with hosting(McpTools(mcp, auth=auth(mcp))) as node:
        assert await work(node) == "Done."
    async with hosting(A2aAgent(agent, auth=auth(agent))) as node:
        assert await answer(node) == "Done."
    partner.token = "another"
    async with hosting(McpTools(mcp, auth=auth(mcp))) as node:
        assert "invalid_client" in await work(node)
    async with hosting(A2aAgent(agent, auth=auth(agent))) as node:
        with pytest.raises(Unauthorized, match="invalid_client"):
            await answer(node)


class Keys(CredentialService):
    async def get_credentials(self, security_scheme_name, context):
        return KEY


class BearerAuth(httpx2.Auth):
    def auth_flow(self, request):
        request.headers["Authorization"] = f"Bearer {KEY}"
        yield request


@pytest.mark.parametrize(
    "credentials",
    [{"headers": {"Authorization": f"Bearer {KEY}", "X-Tenant": KEY}}, {"auth": BearerAuth()}, {"auth": Keys()}],
)
async def test_credentials_reach_another_origin_of_the_card_only_if_it_is_allowed(partner, credentials):
    url = f"{partner.url}/agent"
    async with serving() as other:
        partner.url = other.url  # The card names this address.
        async with hosting(A2aAgent(url, **credentials)) as node:
            assert await answer(node) == "Done."
            other.token = KEY
            with pytest.raises(Unauthorized, match=f"pass allow_origin='{other.url}'"):
                await answer(node)
        assert KEY not in " ".join(other.headers)
        async with hosting(A2aAgent(url, allow_origin=f"{other.url}/", **credentials)) as node:
            assert await answer(node) == "Done."


@pytest.mark.parametrize("origin", ["example.org", "https://*.example.org", "https://example.org/a2a", [7]])
def test_invalid_origin_is_refused(origin):
    with pytest.raises(ConfigurationError, match="allow_origin= takes origins"):
        A2aAgent("http://127.0.0.1", allow_origin=origin)


async def test_credential_service_of_the_a2a_sdk_signs_in(partner):
    partner.token = KEY
    async with hosting(A2aAgent(f"{partner.url}/agent", auth=Keys())) as node:
        assert await answer(node) == "Done."

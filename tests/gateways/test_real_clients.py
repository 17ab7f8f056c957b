"""What browsers, load balancers, and clients of A2A and MCP need."""

import pytest

from agentbus import Agent, rpc
from agentbus.conversations import Ask, Part
from agentbus.errors import ConfigurationError
from agentbus.gateways import Gateway
from agentbus.gateways._clients_file import add_client

from .desk import office
from .shop import LEGACY, MODERN, bearer, mcp_client

CARD = "/a2a/desk/.well-known/agent-card.json"


async def test_allowed_origin_gets_cors_even_without_a_key(tmp_path):
    key = add_client(tmp_path / "clients.toml", "anna", [])
    asks = {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "authorization"}
    asks["Access-Control-Request-Private-Network"] = "true"
    async with office(clients=tmp_path / "clients.toml", allow_origin=["https://App.example/", "app://notes"]) as (
        site,
        door,
    ):
        for origin in ("https://app.example", "app://notes"):
            responses = [
                await door.http.options("/mcp", headers={"Origin": origin} | asks),
                await door.post("mcp", "one", {"Origin": origin}),
                await door.post("mcp", "one", {"Origin": origin} | bearer(key)),
            ]
            assert [each.status_code for each in responses] == [200, 401, 200]
            assert [each.headers["access-control-allow-origin"] for each in responses] == [origin] * 3
            assert responses[0].headers["access-control-allow-private-network"] == "true"
        foreign = bearer(key) | {"Origin": "https://other.example"}
        assert (await door.post("chat", "one", foreign)).status_code == 403
        anywhere = await site.open_door(clients=tmp_path / "clients.toml", allow_origin="*")
        assert (await anywhere.post("chat", "one", foreign)).headers["access-control-allow-origin"] == "*"


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"allow_origin": "*"}, "any web page"),
        ({"allow_origin": "null"}, "any web page"),
        ({"allow_origin": "app.example"}, "not a valid --allow-origin"),
        ({"allow_origin": "https://app.example/page"}, "not a valid --allow-origin"),
        ({"chat_header": "a: b"}, "not the name of an HTTP header"),
        ({"quota_mib": 0}, "above 0"),
    ],
)
def test_wrong_option_is_named(options, says):
    with pytest.raises(ConfigurationError, match=says):
        Gateway(["desk"], **options)


async def test_each_public_url_is_named_to_its_own_clients():
    urls = ["https://a.example/team", "https://b.example", "https://b.example:8443"]
    async with office(public_url=urls) as (_, door):
        for url, host, prefix in zip(
            urls, ("a.example", "b.example", "b.example:8443"), ("/team", "", ""), strict=True
        ):
            card = (await door.http.get(prefix + CARD, headers={"Host": host})).json()
            assert card["supportedInterfaces"][0]["url"] == f"{url}/a2a/desk"


async def test_only_health_and_public_cards_need_no_key(tmp_path):
    add_client(tmp_path / "clients.toml", "anna", [])
    async with office(clients=tmp_path / "clients.toml", public_cards=True) as (_, door):
        assert (await door.http.get("/healthz", headers={"Host": "balancer"})).status_code == 200
        assert "key" in (await door.http.get(CARD)).json()["securitySchemes"]
        for path in ("/a2a/desk/tasks", "/a2a/desk/tasks/.well-known/agent-card.json", "/v1/models"):
            assert (await door.http.get(path)).status_code == 401


async def test_addresses_work_with_and_without_a_final_slash():
    async with office() as (_, door):
        for path in ("/v1/models/", "/v1//models", "/healthz/", CARD.replace("desk", "desk/"), "/a2a/desk/tasks/"):
            assert (await door.http.get(path, headers={"A2A-Version": "1.0"})).status_code == 200, path
        call = {"jsonrpc": "2.0", "id": 1, "method": "ListTasks", "params": {}}
        for path in ("/a2a/desk", "/a2a/desk/"):
            assert "result" in (await door.http.post(path, json=call, headers={"A2A-Version": "1.0"})).json()


@pytest.mark.parametrize("mode", [MODERN, LEGACY])
async def test_tools_have_annotations_and_structured_results(mode):
    async with office() as (_, door), mcp_client(door.url, mode) as mcp:
        tools = {each.name: each for each in (await mcp.list_tools()).tools}
        assert (tools["count"].annotations.read_only_hint, tools["open_ticket"].annotations) == (True, None)
        assert tools["count"].output_schema["properties"]["tickets"]["type"] == "integer"
        assert (await mcp.call_tool("count")).structured_content == {"tickets": 0}


async def test_whole_numbers_of_a_data_part_stay_whole():
    message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"data": {"a": [4711, 0.5, True], "b": 1e300}}]}
    async with office() as (site, door):
        await door.http.post("/a2a/clerk/message:send", json={"message": message}, headers={"A2A-Version": "1.0"})
    assert site.clerk.asks[0].text == '{"a": [4711, 0.5, true], "b": 1e+300}'


class Partner(Agent):
    reads_history = False

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        yield Part(status="Looking for seats")
        yield Part(text="Sign in at the link", waits_for="authorization")
        yield Part(output="Booked.")


async def test_status_messages_and_the_final_output_are_passed_on():
    async def progress(done, total, message):
        messages.append(message)

    messages = []
    async with office(agents=["partner"]) as (site, door), mcp_client(door.url) as mcp:
        await site.node.add(Partner())
        result = await mcp.call_tool("ask_partner", {"text": "book"}, progress_callback=progress)
        assert (result.content[0].text, messages[0]) == ("Booked.", "Looking for seats")
        assert messages[1].endswith("Sign in at the link")
        assert "Looking for seats" in (await door.post("a2a stream", "book", agent="partner")).text
        (task,) = (
            await door.http.get("/a2a/partner/tasks?includeArtifacts=true", headers={"A2A-Version": "1.0"})
        ).json()["tasks"]
        assert task["artifacts"][0]["parts"] == [{"text": "Booked."}]
        assert (await door.post("chat", "book", agent="partner")).json()["choices"][0]["message"][
            "content"
        ] == "Booked."

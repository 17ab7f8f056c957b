"""A hosted agent behind a gateway."""

from agentbus.conversations import ScriptedServer
from agentbus.gateways import Gateway  # noqa: F401 - it must be imported before the A2A SDK
from tests.gateways.desk import office

from .frameworks import every_framework, hosting


@every_framework
async def test_an_unstreamed_answer_is_the_final_output_once(framework):
    async def order() -> str:
        """Orders."""
        return "ordered"

    def script(messages, tools):
        return "confirmed" if messages[-1]["role"] == "tool" else ["One moment. ", {"name": "order", "arguments": {}}]

    async with (
        ScriptedServer(script) as server,
        office(agents=["support"]) as (site, door),
        hosting(framework, server.url, site.node, own=[order]),
    ):
        chat, mcp, a2a = [await door.post(route, "tea", agent="support") for route in ("chat", "mcp", "a2a")]
    assert chat.json()["choices"][0]["message"]["content"] == "confirmed"
    assert [each["parts"] for each in a2a.json()["task"]["artifacts"]] == [[{"text": "confirmed"}]]
    assert (mcp.text.count("confirmed"), "One moment" in mcp.text) == (1, False)


@every_framework
async def test_previous_response_keeps_the_results_of_parallel_tool_calls(framework):
    async def order(item: str) -> str:
        """Orders."""
        return f"receipt-{item}"

    def script(messages, tools):
        if messages[-1]["role"] == "tool":
            return "confirmed"
        results = [each["content"] for each in messages if each["role"] == "tool"]
        return " ".join(results) or [{"name": "order", "arguments": {"item": item}} for item in ("tea", "jam")]

    async with (
        ScriptedServer(script) as server,
        office(agents=["support"]) as (site, door),
        hosting(framework, server.url, site.node, own=[order]),
        door.openai() as client,
    ):
        response = await client.responses.create(model="support", input="Order.")
        for _ in range(2):
            response = await client.responses.create(model="support", input="Well?", previous_response_id=response.id)
            assert response.output_text == "receipt-tea receipt-jam"

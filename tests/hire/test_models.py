"""Language models for hire."""

import copy

import pytest

from agentbus import Node, Refused
from agentbus.agents._agent import again, renew
from agentbus.conversations import Ask, Hosted, Model, Part, tool
from agentbus.conversations.sharing._codec import AskModel, AskModelOnce, ModelPiece
from agentbus.conversations.tools._codec import CallTool, ToolResult
from agentbus.errors import DefinitionError
from agentbus.hire import EscrowPayments, hire, listings, priced
from agentbus.market import EscrowClient, EscrowLedger

from .market import Word, fund, shop


def hosted(**options):
    from pydantic_ai import Agent
    from pydantic_ai.models.test import TestModel

    return Hosted(Agent(TestModel(custom_output_text="a boat")), name="poet", **options)


def model():
    return Model(lambda messages, tools: "a boat")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("make", [model, hosted])
async def test_a_priced_model_answers_only_on_a_tab(url, make):
    seller = priced(call=5, byte=2)(make())
    seller.payments = EscrowPayments(account="takings")
    async with Node(url, name="bank", agents=[EscrowLedger(issuer="bank")]) as bank, Node(url, name="buyer") as node:
        await fund(bank, node)
        await EscrowClient(bank).open("takings-opens", "takings")
        await bank.add(seller, name="poet")
        assert (await node.describe("poet")).behavior_for(Ask).history is True
        free = [(Ask(text="Hi"), Part)]
        if make is model:
            free += [(AskModel(), ModelPiece), (AskModelOnce(id="buyer:1"), ModelPiece)]
        for request, reply in free:
            with pytest.raises(Refused, match="hire"):
                async with node.stream(request, reply, to="poet") as answer:
                    await anext(answer)
        (found,) = await listings(node, Ask, to="poet")
        async with hire(node, found, limit=1000) as tab, tab.stream(Ask(text="Hi"), Part) as answer:
            parts = [part async for part in answer]
        assert "".join(part.text for part in parts) == "a boat"
        assert tab.paid == 5 + 2 * sum(part.ByteSize() for part in parts) == await EscrowClient(node).balance("takings")


def test_a_durable_hosted_agent_cannot_have_a_price():
    with pytest.raises(DefinitionError, match="durable="):
        priced(call=1)(hosted(durable=True))


async def test_the_tools_of_a_seller_stay_free(url):
    class Generous(type(shop())):
        @tool
        async def sample(self) -> str:
            """Returns a word."""
            return (await self.echo(Word(text="free"), self.ctx)).text

        async def open_account(self, ctx): ...

    class Context:
        budget = ""

    seller = Generous()
    seller.ctx, seller.payments = Context(), EscrowPayments(account="bank")
    async with Node(url, name="bank", agents={"ledger": EscrowLedger(issuer="bank"), "shop": seller}) as node:
        assert (await node.request(CallTool(name="sample", arguments="{}"), ToolResult, to="shop")).text == "free"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("make", [model, hosted])
@pytest.mark.parametrize("successor", [lambda agent: agent, lambda agent: renew(agent) or agent, again, copy.copy])
async def test_a_price_and_an_account_stay_with_one_instance_across_restarts(make, successor):
    seller, free = make(), make()
    priced(call=5)(seller)
    seller.payments = EscrowPayments(account="takings")
    assert type(seller) is type(free)
    async with Node("memory://", name="bank", agents={"ledger": EscrowLedger(issuer="bank"), "free": free}) as bank:
        await EscrowClient(bank).open("takings-opens", "takings")
        await bank.add(seller, name="poet")
        await bank.remove("poet")
        await bank.add(successor(seller), name="poet")
        with pytest.raises(Refused, match="hire"):
            async with bank.stream(Ask(text="Hi"), Part, to="poet") as answer:
                await anext(answer)
        assert [(each.agent, each.account) for each in await listings(bank, Ask)] == [("poet", "takings")]


@pytest.mark.parametrize("make", [model, hosted])
async def test_a_copy_of_a_priced_agent_sells_without_its_original(make):
    async with Node("memory://", name="bank", agents={"ledger": EscrowLedger(issuer="bank")}) as bank:
        await EscrowClient(bank).open("takings-opens", "takings")
        seller = copy.copy(priced(call=5)(make()))
        seller.payments = EscrowPayments(account="takings")
        await bank.add(seller, name="poet")
        assert [each.agent for each in await listings(bank, Ask)] == ["poet"]


def remembering_model():
    return Model(lambda messages, tools: "known" if "diabetes" in str(messages) else "unknown")


def remembering_agent():
    from pydantic_ai import Agent
    from pydantic_ai.models.function import FunctionModel

    async def answer(messages, info):
        yield "known" if "diabetes" in str(messages) else "unknown"

    return Hosted(Agent(FunctionModel(stream_function=answer)))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("make", [remembering_model, remembering_agent])
async def test_buyers_have_separate_sessions(url, make):
    async def ask(node, text, session):
        (listing,) = await listings(node, Ask, to="doctor")
        async with hire(node, listing, limit=100) as tab, tab.stream(Ask(text=text, session=session), Part) as answer:
            return "".join([part.text async for part in answer])

    async with (
        Node(url, name="bank", agents=[EscrowLedger(issuer="bank")]) as bank,
        Node(url, name="anna") as anna,
        Node(url, name="bert") as bert,
    ):
        await fund(bank, anna)
        await fund(bank, bert)
        await EscrowClient(bank).open("doctor-opens", "doctor")
        await bank.add(priced(call=5)(make()), name="doctor")
        await ask(anna, "I have diabetes.", "main")
        assert await ask(bert, "And me?", "main") == "unknown"
        assert await ask(bert, "And me?", "anna/main") == "unknown"
        assert await ask(anna, "And me?", "main") == "known"

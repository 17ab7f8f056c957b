"""What a call of a server is charged, and how its length is limited."""

import asyncio

import pytest

from agentbus import Node
from agentbus.conversations import Ask, Budget, Model, Part, Usage, declare
from agentbus.conversations.budgets import Tills, list_budgets
from agentbus.conversations.models._scripted_server import Chunk, ScriptedServer
from agentbus.errors import AnswerCutOff, BudgetExceeded, ConfigurationError, ModelRefused
from harness.waiting import until

from .sharing.world import Clerk
from .world import chatting, in_order, refusal

BUDGET = Budget("all", tokens=100_000)
LIMITS = ("max_tokens", "max_completion_tokens")


async def spent(chat):
    await chat.ctx._port().bus.shared(Tills).aclose()
    async with Node("memory://chat") as node:
        return sum(info.account.spent for info in await list_budgets(node, "all"))


@pytest.mark.parametrize(
    "usage",
    [
        {"completion_tokens": 905, "total_tokens": 915, "completion_tokens_details": {"reasoning_tokens": 900}},
        {"completion_tokens": 5, "total_tokens": 915},
        {"completion_tokens": 5, "total_tokens": 15, "completion_tokens_details": {"reasoning_tokens": 900}},
        {"completion_tokens": 5, "reasoning_tokens": 900},
    ],
    ids=["included", "in-total", "in-details", "by-itself"],
)
async def test_budget_counts_reasoning_tokens_once(usage):
    async with chatting(in_order(["fine", Chunk(usage={"prompt_tokens": 10, **usage})]), budget=BUDGET) as chat:
        await chat.ask("hi")
        assert await spent(chat) == 915


@pytest.mark.parametrize("options", [{"budget": BUDGET}, {"shared": True, "asker": {"budget": BUDGET}}])
@pytest.mark.parametrize("usage", [{}, {"prompt_tokens": 0, "completion_tokens": 0}])
async def test_budget_charges_all_streamed_bytes_without_usage(usage, options):
    thought = Chunk(delta={"reasoning_content": "x" * 100, "reasoning": "x" * 100})
    async with chatting(in_order([*[thought] * 10, "fine", Chunk(usage=usage)]), **options) as chat:
        await chat.ask("hi")
        assert 1004 <= await spent(chat) < 1050


@pytest.mark.parametrize("options", [{"budget": BUDGET}, {"shared": True, "asker": {"budget": BUDGET}}])
async def test_budget_charges_a_stopped_answer_about_what_it_used(options):
    async def script(messages, tools):
        yield Chunk(delta={"reasoning_content": "abc " * 100})
        yield "One"
        await asyncio.Event().wait()

    async with chatting(script, **options) as chat:
        async with chat.session() as session:
            await anext(chat.model.talk(session, "abc " * 1000))
        assert 1101 <= await spent(chat) < 1600


def limit_of(request):
    return max(request.get(name, 0) for name in LIMITS)


SERVERS = {
    "only-new-name": lambda r: "max_tokens" in r and "Unsupported parameter: 'max_tokens'. Use 'max_completion_tokens'",
    "only-old-name": lambda r: "max_completion_tokens" in r and "max_completion_tokens: Extra inputs are not permitted",
    "not-both": lambda r: all(name in r for name in LIMITS) and "bad request",
    "cap": lambda r: limit_of(r) > 8192 and "`max_tokens` must be less than or equal to `8192`",
    "exclusive-cap": lambda r: limit_of(r) > 8192 and "maxOutputTokens: the range is from 1 to 8193 (exclusive)",
    "silent-cap": lambda r: limit_of(r) > 2000 and "bad request",
    "context": lambda r: (
        limit_of(r) > 4000
        and f"maximum context length is 4096 tokens (96 in the messages, {limit_of(r)} in the completion)"
    ),
    "terse-context": lambda r: limit_of(r) > 4000 and "context length exceeded",
}


@pytest.mark.parametrize("name", SERVERS)
async def test_budget_sends_a_limit_that_the_server_accepts(name):
    def script(messages, tools):
        complaint = SERVERS[name](chat.server.requests[-1])
        return refusal(complaint) if complaint else "fine"

    async with chatting(script, budget=BUDGET) as chat:
        assert await chat.ask("hi") == "fine"
        assert 1024 <= limit_of(chat.server.requests[-1]) <= 16_384
        first = len(chat.server.requests)
        await chat.ask("hi")
        if name in ("only-new-name", "only-old-name", "not-both", "cap"):
            assert len(chat.server.requests) == first + 1


async def test_budget_does_without_a_limit_if_the_server_accepts_none():
    def script(messages, tools):
        return refusal("bad request") if limit_of(chat.server.requests[-1]) else "fine"

    async with chatting(script, budget=BUDGET) as chat:
        assert await chat.ask("hi") == "fine"


async def test_budget_keeps_its_limit_after_a_refusal_with_another_cause():
    async with chatting(
        lambda messages, tools: refusal("no") if "bad" in str(messages) else "fine", budget=BUDGET
    ) as chat:
        with pytest.raises(ModelRefused):
            await chat.ask("bad")
        assert await spent(chat) == 0
        await chat.ask("hi")
        assert [chat.server.requests[-1][name] for name in LIMITS] == [16_384] * 2


async def test_budget_of_calls_sends_no_limit():
    async with chatting(budget=Budget("all", calls=5)) as chat:
        await chat.ask("hi")
        assert limit_of(chat.server.requests[0]) == 0


async def test_budget_that_pays_for_a_message_limits_the_answer():
    async with ScriptedServer(strict=True) as server:
        async with Node("memory://trip", agents=[Model("any", url=server.url), Clerk()]) as node:
            await declare(node, BUDGET)
            async with node.stream(Ask(text="hi"), Part, to="clerk", budget="all") as parts:
                assert "".join([part.text async for part in parts]) == "You said: hi"
        assert limit_of(server.requests[0]) == 16_384


@pytest.mark.parametrize(
    "piece", [" word", Chunk(delta={"content": "字"}), Chunk(delta={"reasoning_content": " word"})], ids=repr
)
async def test_answer_is_ended_when_the_server_ignores_the_limit(piece):
    async def script(messages, tools):
        while True:
            yield piece

    async with chatting(script, budget=BUDGET, longest=20) as chat:
        with pytest.raises(AnswerCutOff, match="ignored the limit of 20 tokens"):
            await chat.ask("hi")
        await until(lambda: chat.server.left == 1)
        assert 20 < await spent(chat) < 400


@pytest.mark.parametrize("pieces", [list(" understanding" * 20), ["-" * 64] * 20], ids=["letters", "long-tokens"])
async def test_answer_within_the_limit_is_not_ended(pieces):
    async with chatting(in_order([Chunk(delta={"content": piece}) for piece in pieces]), longest=20) as chat:
        assert await chat.ask("hi") == "".join(pieces)


CENTS = Budget("all", cents=100)
CACHED = ["fine", Usage(1000, 10, cached=700, cache_written=200)]


@pytest.mark.parametrize(
    ("price", "usage", "expected"),
    [
        ((10, 50), CACHED[1], 10_500),
        ((10, 50, 0.1), CACHED[1], 3000 + 500 + 70),
        ((10, 50, 1, 12.5), CACHED[1], 1000 + 500 + 700 + 2500),
        ((10, 50, 1), Usage(1000, 0, cached=5000), 1000),
        ((10, 50, 1), Chunk(usage={"prompt_tokens": 1000, "prompt_cache_hit_tokens": 900}), 1900),
        ((10, 50, 1), Chunk(usage={"prompt_tokens": 1000, "prompt_tokens_details": "unknown"}), 10_000),
    ],
)
async def test_budget_prices_cached_tokens(price, usage, expected):
    async with chatting(in_order(["fine", usage]), budget=CENTS, price=price) as chat:
        await chat.ask("hi")
        assert await spent(chat) == expected


async def test_budget_prices_the_cached_tokens_of_a_shared_and_recorded_model(tmp_path):
    async with chatting(in_order(CACHED), record=tmp_path / "answers") as chat:
        await chat.ask("hi", "ben")
    asker = {"budget": CENTS, "price": (10, 50, 1, 12.5)}
    async with chatting(shared=True, replay=tmp_path / "answers", asker=asker) as chat:
        await chat.ask("hi")
        assert await spent(chat) == 4700


@pytest.mark.parametrize(
    ("price", "error"),
    [((0, 0, 0, 10**8), BudgetExceeded), ((1, 1, -1), ConfigurationError), ((1, 1, 1, 1, 1), ConfigurationError)],
)
async def test_budget_checks_the_cache_prices_before_the_call(price, error):
    async with chatting(budget=CENTS, price=price) as chat:
        with pytest.raises(error):
            await chat.ask("hi")
        assert not chat.server.requests

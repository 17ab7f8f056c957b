"""The ways in which servers report that a question exceeds the context."""

import pytest

from agentbus.conversations.models._context_overflow_errors import ContextOverflow, overflow_of


@pytest.mark.parametrize(
    ("message", "context", "asked"),
    [
        ("This model's maximum context length is 8192 tokens. However, your messages resulted in 9000", 8192, 9000),
        ("maximum context length is 4096 tokens. You requested 5000 tokens (4900 in the messages, 100", 4096, 4900),
        ("maximum context length is 4096 tokens and your request has 4200 input tokens", 4096, 4200),
        ("the request exceeds the available context size (n_ctx: 1024, n_prompt_tokens: 1500)", 1024, 1500),
        ("request (1500 tokens) exceeds the available context size (1024 tokens)", 1024, 1500),
        ("prompt is too long: 210,000 tokens > 200,000 maximum", 200_000, 210_000),
        ("The input token count (40000) exceeds the maximum number of tokens allowed (32768)", 32768, 40000),
        ("Prompt contains 40000 tokens, too large for model with 32768 maximum context length", 32768, 40000),
        ("Your input exceeds the context window of this model", 0, 0),
        ("prompt too long; exceeded max context length by 170 tokens", 0, 0),
        ("The prompt is too long: 9000, model maximum context length: 8192", 8192, 9000),
        ("max_tokens must be at least 1, got -90.", 0, 0),
        ("Range of input length should be [1, 8192]", 8192, 0),
        ("Your request exceeded model token limit: 8192", 8192, 0),
        ("Request exceeds the maximum number of tokens", 0, 0),
        ("Prompt exceeds max length", 0, 0),
    ],
)
def test_overflow_is_recognized_with_its_numbers(message, context, asked):
    assert overflow_of(message) == ContextOverflow(context, asked)


@pytest.mark.parametrize("message", ["Incorrect API key", "`max_tokens` must be at most 8192", "roles must alternate"])
def test_other_refusal_is_no_overflow(message):
    assert overflow_of(message) is None

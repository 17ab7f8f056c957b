"""``agentbus learning`` lists the saved runs and gives a run up."""

from contextlib import aclosing

import numpy as np
import pytest

from agentbus import Node
from agentbus.learning import Federation, epsilon, noise
from tests.cli.commands import agentbus
from tests.learning.toys import Adds


@pytest.mark.extended
async def test_learning_lists_a_run_and_drops_it_with_its_epsilon(server, realm):
    where = ("--url", server.url, "--realm", realm)
    async with Node(server.url, realm=realm, agents={"a": Adds(1)}) as node:
        private = Federation(node, [np.zeros(2)], name="toys", enough=1, privacy=noise(sigma=4.0))
        async with aclosing(private.rounds(9, rate=0.5)) as rounds:
            await anext(rounds)
            await anext(rounds)
            refused = await agentbus("learning", "drop", "toys", *where)
            assert (refused.status, "at work" in refused.err) == (1, True)
        head, row = (await agentbus("learning", "ls", *where)).out.splitlines()
        assert head.split() == ["NAME", "STATE", "ROUND", "EPSILON", "RULE", "SERVER", "SAMPLE", "PRIVACY", "PLAN"]
        assert row.split()[:4] == ["toys", "interrupted", "2", f"{private.epsilon(2):.4g}"]
        (dropped,) = (await agentbus("learning", "drop", "toys", "--delta", "1e-3", "--json", *where)).objects
        assert dropped["epsilon"] == pytest.approx(epsilon(sample=1, sigma=4, rounds=2, delta=1e-3))
        assert dropped["plan"] == {"rate": 0.5}
        assert (await agentbus("learning", "ls", "--json", *where)).objects == []
        plain = Federation(node, [np.zeros(3)], name="toys", enough=1)
        assert [done.number async for done in plain.rounds(1)] == [1]
        assert "after round 1. Its epsilon is inf" in (await agentbus("learning", "drop", "toys", *where)).out


async def test_learning_drop_of_an_unknown_run_names_the_remedy(server, realm):
    ended = await agentbus("learning", "drop", "nothing", "--url", server.url, "--realm", realm)
    assert ended.status == 1
    assert "agentbus learning ls" in ended.err


@pytest.mark.parametrize("delta", ["0", "1", "nan", "small"])
async def test_learning_refuses_a_delta_that_is_no_probability(delta):
    ended = await agentbus("learning", "ls", "--delta", delta)
    assert ended.status == 2
    assert "not a probability" in ended.err

"""A condition that can never hold is refused, and costs nothing."""

import operator
from decimal import Decimal
from itertools import combinations_with_replacement, product

import pytest

from agentbus.data import Count, ask, margin_of
from agentbus.data._codec import AskStatistic, NoisyNumbers
from agentbus.data._owner_folder import read_records
from agentbus.data._questions import TableQuery, written
from agentbus.errors import ConfigurationError, Refused

from .owners import EXACT, asker, owner, terms

SIGNS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


def test_conditions_are_refused_exactly_if_no_value_meets_them():
    columns = terms(columns={"x": {"from": -0.5, "to": 0.5, "step": 0.5}}).columns
    conditions = product(SIGNS, [Decimal(quarters) / 4 for quarters in range(-3, 4)])
    for pair in combinations_with_replacement(conditions, 2):
        question = written(Count(where=[f"x {sign} {value}" for sign, value in pair]))
        if any(all(SIGNS[sign](cell, value) for sign, value in pair) for cell in (-0.5, 0, 0.5)):
            TableQuery(question, columns)
        else:
            with pytest.raises(ConfigurationError, match=r"never hold.*-0\.5 to 0\.5 in steps of 0\.5"):
                TableQuery(question, columns)


async def test_impossible_condition_is_refused_by_the_asker_and_by_the_owner(tmp_path):
    async with owner(tmp_path), asker(tmp_path) as node:
        for where in (["age > 100"], ["stage = 1", "age < -1e300"], ["sex = m", "sex = f"], ["sex != m", "sex != f"]):
            for function in (ask, margin_of):
                with pytest.raises(ConfigurationError, match="can never hold"):
                    await function(node, Count(where=where), epsilon=1, to="north")
            with pytest.raises(Refused, match="can never hold"):
                await node.request(AskStatistic(kind="count", where=where, millionths=1), NoisyNumbers, to="north")
        assert read_records(tmp_path / "north") == []
        assert (await ask(node, Count(where=["age >= 100", "sex != m"]), epsilon=EXACT, to="north")).value == 1

"""`Model` as it is declared, and the open models of a node."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from agentbus.conversations.models import Model
from agentbus.conversations.models._declaration import OpenModels
from agentbus.errors import ConfigurationError, DefinitionError
from agentbus.limits import Rate

from ...virtual_loop import run_virtually
from .asking import KEY, answer


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ({"name_or_function": 5}, "the model's name, or a function"),
        ({"rate": 5}, "Write rate=Rate"),
        ({"url": "localhost:11434"}, "http://localhost:11434/v1"),
        ({"record": "a", "replay": "b"}, "both record and replay"),
    ],
)
def test_model_refuses_what_cannot_work_when_it_is_declared(arguments: dict[str, Any], told: str) -> None:
    with pytest.raises(ConfigurationError, match=told):
        Model(**arguments)


def test_model_shows_no_key() -> None:
    assert repr(Model("gpt-x", key=KEY)) == "Model('gpt-x')"


def test_model_is_asked_at_its_rate() -> None:
    times: list[float] = []

    def note(messages: list[Any], tools: list[Any]) -> str:
        times.append(asyncio.get_running_loop().time())
        return "Hello"

    async def ask() -> None:
        model = Model(note, rate=Rate(per_s=2.0, burst=2)).open()
        await asyncio.gather(*(answer(model) for _ in range(5)))

    run_virtually(ask())
    assert times == pytest.approx([0.0, 0.0, 0.5, 1.0, 1.5])


async def test_open_models_are_one_for_each_declaration_until_the_node_stops() -> None:
    first, second = Model("a", key=KEY), Model("a", key=KEY)
    models, others = OpenModels(), OpenModels()
    assert models.of(first) is models.of(first)
    assert len({models.of(first), models.of(second), others.of(first)}) == 3
    await models.aclose()
    await others.aclose()
    with pytest.raises(ConfigurationError, match="its node has stopped"):
        models.of(first)


def test_model_is_refused_with_a_definition_error_where_the_type_is_wrong() -> None:
    with pytest.raises(DefinitionError):
        Model(None)  # type: ignore[arg-type]

"""Limits, defaults and descriptions of a tool's arguments, in the ways that users write them."""

from __future__ import annotations

from typing import Annotated, Any

import pytest
from pydantic import AfterValidator, Field

from agentbus.conversations._chat_types import Call
from agentbus.conversations.tools import as_tool, toolbox
from agentbus.conversations.tools._tool_spec import read_docstring

from .world import Talker, Title, simulated


def called(function, *arguments):
    async def scenario(sim):
        await sim.node("home", agents=[talker := Talker()])
        box = await toolbox(talker.ctx, [function])
        return [await box.call(Call("a", function.__name__, each), talker.ctx) for each in arguments]

    return simulated(scenario)


async def refund(cents: int = Field(le=10_000, description="how much")) -> int:
    """Pays money back."""
    return cents


async def annotated(cents: Annotated[int, Field(le=10_000, description="how much")]) -> int:
    """Pays money back."""
    return cents


async def mixed(cents: Annotated[int, Field(description="how much")] = Field(..., le=10_000, alias="sum")) -> int:
    """Pays money back."""
    return cents


@pytest.mark.parametrize("function", [refund, annotated, mixed])
def test_a_limit_in_a_field_is_offered_and_enforced(function):
    schema = as_tool(function).offer.schema
    assert schema["properties"] == {"cents": {"type": "integer", "maximum": 10_000, "description": "how much"}}
    assert schema["required"] == ["cents"]
    within, above, missing = called(function, '{"cents": 10000}', '{"cents": 10001}', "{}")
    assert within == "10000"
    assert above.startswith("Not called: 'cents': Input should be less than or equal to 10000")
    assert missing.startswith("Not called: 'cents' is missing")


def test_a_default_in_a_field_reaches_the_tool_as_its_value():
    async def search(
        page: Annotated[int, Field(default=1)],
        limit: int = Field(5, ge=1),
        tags: list[str] = Field(default_factory=list),  # noqa: B008
        title: Title | None = Field(None),  # noqa: B008
        order: str = "new",
    ) -> list[Any]:
        """Searches."""
        tags.append("seen")
        return [page, limit, tags, title, order]

    assert "required" not in as_tool(search).offer.schema
    assert called(search, "{}", "{}", '{"limit": 2, "title": {"name": "A"}}') == [
        '[1,5,["seen"],null,"new"]',
        '[1,5,["seen"],null,"new"]',
        '[1,2,["seen"],{"name":"A"},"new"]',
    ]


def test_a_validator_that_raises_is_reported_to_the_model():
    async def paint(colour: Annotated[str, AfterValidator(lambda name: {"red": "#f00"}[name])]) -> str:
        """Paints."""
        return colour

    good, bad = called(paint, '{"colour": "red"}', '{"colour": "blue"}')
    assert good == "#f00"
    assert bad.startswith("Not called: the arguments could not be checked (KeyError")


@pytest.mark.parametrize("name", ["rows", "anything", "title"])
@pytest.mark.parametrize("depth", [190, 1200, 100_000])
@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"a":', "}"), ("[", "")])
def test_deeply_nested_arguments_get_a_short_answer(name, depth, opening, closing):
    async def add(rows: list[list[int]] | None = None, anything: Any = None, title: Title | None = None) -> str:
        """Adds."""
        return "added"

    (result,) = called(add, f'{{"{name}": {opening * depth}1{closing * depth}}}')
    valid = name == "anything" and depth < 200 and closing
    assert result.startswith("added" if valid else "Not called")
    assert len(result) < 1000


GOOGLE = """Finds books.

    It searches all branches.

    Args:
        query (str): Words of the title,
            note: in any order.

    Keyword Args:
        limit: How many.

    Returns:
        The books.
    """
NUMPY = """Finds books.

    It searches all branches.

    Parameters
    ----------
    query : str
        Words of the title,

        note: in any order.
    limit
        How many.

    Returns
    -------
    list
        The books.
    """
SPHINX = """Finds books.

    It searches all branches.

    :param query: Words of the title,
        note: in any order.
    :type query: str
    :param dict[str, int] limit: How many.
    :returns: The books.
    """


@pytest.mark.parametrize(
    ("docstring", "rest"),
    [
        (GOOGLE, "Returns:\n    The books."),
        (NUMPY, "Returns\n-------\nlist\n    The books."),
        (SPHINX, ":returns: The books."),
    ],
    ids=["Google", "NumPy", "Sphinx"],
)
def test_a_docstring_describes_arguments_in_each_common_style(docstring, rest):
    assert read_docstring(docstring) == (
        f"Finds books.\n\nIt searches all branches.\n\n{rest}",
        {"query": "Words of the title, note: in any order.", "limit": "How many."},
    )


def test_a_numpy_entry_may_describe_several_arguments():
    def move(x: int, y: int) -> None:
        """Moves.

        Parameters
        ----------
        x, y : int
            A coordinate.
        """

    offer = as_tool(move).offer
    assert offer.description == "Moves."
    assert [each["description"] for each in offer.schema["properties"].values()] == ["A coordinate."] * 2

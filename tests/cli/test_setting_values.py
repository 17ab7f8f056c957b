"""``agentbus run --set`` converts each value to the annotated type."""

from collections.abc import Sequence
from dataclasses import InitVar, dataclass
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NewType

import pytest

from agentbus import Agent
from agentbus.cli._setting_values import setting_value
from agentbus.cli.commands._run import make_agents

Mode = Enum("Mode", {"FAST": "quick", "SAFE": 2})

type AnyMode = Mode
type Size = Literal["small", 2]
type Maybe[T] = T | None
type Partly = bool | NotImported  # noqa: F821
type Unknown = not_imported.Kind  # noqa: F821


def converted(annotation, text):
    class Target:
        def __init__(self, value: annotation): ...

    return setting_value(Target, "value", text)


@pytest.mark.parametrize(
    ("annotation", "text", "expected"),
    [
        (bool, "False", False),
        (AnyMode, "quick", Mode.FAST),
        (Size, "2", 2),
        (Literal[Size, "large"], "small", "small"),
        (Maybe[bool], "False", False),
        (Maybe[str], "1.10", "1.10"),
        (Partly, "False", False),
        (Unknown, "[1]", [1]),
        (InitVar[bool], "False", False),
        ("InitVar[bool]", "False", False),
        (Final[bool], "False", False),
        ("Final[bool]", "False", False),
        (bool, "0", False),
        ("bool | None", "OFF", False),
        (Annotated[bool, ""], "yes", True),
        ("bool | NotImported", "False", False),
        (str | bool, "False", False),
        (str | bool, "no", "no"),
        (bool, '"False"', "False"),
        (str, "null", None),
        (int | None, "None", None),
        (str | None, "None", "None"),
        (str, "1.10", "1.10"),
        (str, "true", "true"),
        (str, '{"a":1}', '{"a":1}'),
        (NewType("Pin", str), "12", "12"),
        (str | int, "12", 12),
        (str | float, "12", 12.0),
        (int, "007", 7),
        (int, "1e3", 1000),
        (int, "0.5", 0.5),
        (float, ".5", 0.5),
        (Decimal, "0.10", Decimal("0.10")),
        (Path, "2024", Path("2024")),
        (Path | str, "2024", "2024"),
        (Mode, "FAST", Mode.FAST),
        (Mode, "2", Mode.SAFE),
        (Literal["1", "2"], "1", "1"),
        (Sequence[str], '["a"]', ["a"]),
        (tuple[int, ...], "[1]", (1,)),
        (str | Sequence[str], '["a"]', ["a"]),
        ("str | NotImported", '{"a": 1}', {"a": 1}),
        ("missing.Type", "1", 1),
        (Any, "False", "False"),
    ],
)
def test_value_follows_the_annotation(annotation, text, expected):
    value = converted(annotation, text)
    assert (type(value), value) == (type(expected), expected)


@pytest.mark.parametrize(
    ("annotation", "text"),
    [
        (bool, "flase"),
        (Size, "large"),
        (bool, "2"),
        (int, "true"),
        (float, "1,5"),
        (list[str], "ann"),
        (dict, "[]"),
        (Mode, "slow"),
        (Literal["a"], "b"),
    ],
)
def test_value_that_does_not_fit_is_refused(annotation, text):
    with pytest.raises(ValueError, match=r"Target cannot use this value for value\. Write "):
        converted(annotation, text)


@dataclass
class Cleaner(Agent):
    delete: bool = True


class Forwarding(Cleaner):
    def __init__(self, **options: Any):
        super().__init__(**options)


class Unannotated(Agent):
    def __init__(self, delete=True):
        self.delete = delete


def test_each_agent_gets_its_own_type():
    targets = [f"{__name__}:{name}" for name in ("Cleaner", "Forwarding", "Unannotated")]
    agents = make_agents(targets, [], ["delete=False", "forwarding.delete=no"])
    assert [each.delete for each in agents.values()] == [False, False, "False"]

"""A measured value is compared with its bar."""

from math import nan

import pytest

from bench._harness.lines import Line


@pytest.mark.parametrize(
    ("value", "least", "most", "verdict"),
    [(1.0, None, None, "told"), (1.0, 1.0, None, "met"), (1.0, None, 0.5, "missed"), (nan, None, 1.0, "missed")],
)
def test_a_line_is_held_against_its_bar(value: float, least: float | None, most: float | None, verdict: str) -> None:
    assert Line(title="x", value=value, least=least, most=most).verdict == verdict

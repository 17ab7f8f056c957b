"""numpy's numbers in summaries and settings."""

from __future__ import annotations

from typing import Any

import pytest

from agentbus.aggregation import AggregationConfig, Aggregator, Relative, Rounds, Summary
from agentbus.errors import ConfigurationError

np: Any = pytest.importorskip("numpy")


@pytest.mark.parametrize("kind", [np.int8, np.int64, np.float32, np.float64, np.array])
def test_numbers_of_any_type_are_summed_exactly(kind: Any) -> None:
    bins = Relative(np.float64(0.01))
    summary, plain = Summary([kind(100), kind(101)], bins=bins), Summary([100.0, 101.0], bins=Relative(0.01))
    assert (summary.squares, summary.variance) == (20_201.0, 0.25), "an int8 would overflow"
    assert bins.tag == "r0.01", "the same on the wire"
    assert summary.quantile(kind(1)) == plain.quantile(1.0)
    assert {type(summary.total), type(summary.minimum)} == {float}


def test_an_array_is_many_numbers() -> None:
    assert Summary(np.array([1, 2, 3])).mean == 2.0
    for several in (np.array([1.0, 2.0]), [1.0, 2.0]):
        with pytest.raises(ValueError, match=r"one number at a time, not .*\. Write Summary\(values\)"):
            Aggregator().contribute("load", several)  # type: ignore[arg-type]


def test_settings() -> None:
    config = AggregationConfig(period_s=np.float32(0.5), max_keys=np.int64(9))
    assert (type(config.period_s), type(config.max_keys)) == (float, int)
    with pytest.raises(ConfigurationError, match=r"AggregationConfig: max_keys=array\(\[1, 2\]\) is not a number"):
        AggregationConfig(max_keys=np.array([1, 2]))
    assert Rounds(seed=np.int64(3)).machines == {}

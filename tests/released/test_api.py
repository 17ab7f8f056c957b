"""The exported names, methods, parameters and defaults of each release still exist. `api.py` describes the lists."""

import json
from pathlib import Path

import pytest

from . import api

ACCEPTED = {
    "53957e3": {
        # Only a node creates contexts.
        "agentbus.Context has no parameter max_deliver",
        # The upgrade guide describes the new default.
        "agentbus.on max_deliver: default 5.0 became None",
        # None means 1 for every handler that this release could have.
        "agentbus.rpc concurrency: default 1.0 became None",
    },
    "423dd8fd": set(),
}


@pytest.mark.parametrize("commit", ACCEPTED)
def test_the_api_of_a_release_is_intact(commit):
    lines = [json.loads(line) for line in Path(__file__).with_name(f"api-{commit}.jsonl").read_text().splitlines()]
    assert len(lines) > 3000
    found = {f"{line[0]}.{line[1]} {change}" for line in lines for change in api.differences(*line)}
    assert found == ACCEPTED[commit]


@pytest.mark.parametrize(
    ("name", "released", "change"),
    [
        ("Thermostat", None, "is missing"),
        ("Node.fly", None, "is missing"),
        ("*errors", None, "is not exported"),
        ("every", [["period_s", "", "required"], ["speed", "=", "1.0"]], "has no parameter speed"),
        ("every", [["period_s", "", "required"], ["jitter", "", "0.0"]], "takes jitter in another position"),
        ("every", [["period_s", "", "required"], ["jitter", "=", "0.5"]], "jitter: default 0.5 became 0.0"),
        ("every", [], "requires period_s"),
    ],
)
def test_the_comparison_finds_each_kind_of_break(name, released, change):
    assert api.differences("agentbus", name, released) == [change]

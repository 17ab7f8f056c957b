"""This version opens the kinds of data that all releases since 423dd8fd store: ``make released``.

The data is made in each run, because sessions and journals expire by the calendar.
"""

from pathlib import Path

import pytest

from bench._harness.checkout import RELEASES
from tests.cli.commands import ROOT

from . import common_data
from .releases import run_writer, source_of


@pytest.mark.parametrize("commit", [commit for name, commit in RELEASES.items() if name != "0.1.0-first"])
def test_data_of_a_release_opens_completely(server, monkeypatch, commit):
    monkeypatch.setenv("OPENAI_API_KEY", "unused")
    Path("model").mkdir()
    Path("model/weights.bin").write_bytes(bytes(range(256)) * 8192)
    stored = run_writer(source_of(commit), common_data, "store", server.url)
    assert stored.said == "one"
    server.restart(kill=False)
    assert run_writer(ROOT, common_data, "reopen", server.url, stored.turn, stored.cid).found == {
        "booked": ["rum", 7, ["old"]],
        "journal": ["t", "e", "a"],
        "session": "one+two",
        "budget": "spent",
        "rounds": [3, 4, 5],
        "weight": 5.0,
        "replayed": "one",
    }
    assert Path("copy/weights.bin").read_bytes() == Path("model/weights.bin").read_bytes()

"""The receipts of 0.5.0 still match, and its unfinished events keep the keys of their methods: ``make released``."""

import pytest

from tests.cli.commands import ROOT

from . import receipts
from .releases import run_writer, source_of

pytestmark = pytest.mark.timeout(300)


@pytest.mark.parametrize("options", [[], ["strict"]])
def test_receipts_and_keys_survive_the_upgrade(server, options):
    before = run_writer(source_of("e9b7e353"), receipts, "begin", server.url, *options)
    after = run_writer(ROOT, receipts, "finish", server.url, *options)
    assert after.replies == before.replies == ["refused", 0, 1, 11]
    assert (before.cents, after.cents, after.booked) == (1111, 2111, 1)
    new = after.keys.pop("new")
    assert new["debit"] != new["credit"]
    assert after.keys == before.keys
    assert {keys["debit"] != keys["credit"] for keys in before.keys.values()} == {bool(options)}

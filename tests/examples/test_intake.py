"""The service for documents passes its own tests, and its story ends with the right results on real processes."""

from __future__ import annotations

import os
from unittest.mock import patch

import pytest

from examples.intake import story, test_intake
from examples.intake.messages import Document
from examples.intake.vendor_api import VendorApi


@pytest.mark.extended
@pytest.mark.parametrize("name", [name for name in vars(test_intake) if name.startswith("test_")])
def test_example_passes_its_own_test(name, tmp_path):
    getattr(test_intake, name)(test_intake.Service(tmp_path))


@pytest.mark.extended
async def test_each_document_is_processed_once_despite_a_kill(tmp_path, capsys):
    with (tmp_path / "log").open("w") as log, patch.dict(os.environ):
        is_exact = await story.run_intake(test_intake.keyword_model, log)
    assert is_exact, (tmp_path / "log").read_text()
    assert "Labels: invoice 76, contract 76, private 1." in capsys.readouterr().out


@pytest.mark.parametrize(("status", "extra_keys"), [("review", 0), ("done", 1)])
def test_report_notices_an_unfinished_document_and_a_second_bill(status, extra_keys):
    api = VendorApi()
    api.keys = set(map(str, range(story.BULK + 3 + extra_keys)))
    assert not story.report([Document(status=status)] * (story.BULK + 3), api)

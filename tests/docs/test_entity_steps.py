"""The manual's payment survives more fault plans than its page tries."""

import runpy

import pytest

from agentbus.testing import explore

from .test_code_blocks import ROOT, program


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.timeout(900)
def test_the_payment_captures_or_releases_each_hold_once(tmp_path):
    script = tmp_path / "page.py"
    script.write_text(program(ROOT / "docs" / "guides" / "entity-steps.md"))
    explore(runpy.run_path(str(script))["payments"], runs=60, seed=100)

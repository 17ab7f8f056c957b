"""The recipes survive more fault plans than their pages try, and fail without the safeguards that the pages explain."""

import runpy

import pytest

from agentbus.testing import explore

from .test_code_blocks import ROOT, program

pytestmark = pytest.mark.slow
SCENARIOS = {"own-database": "shipping", "testing-releases": "upgrading"}


def scenario(page, folder, right="", wrong=""):
    """Return the scenario of a page, in whose code `wrong` replaces `right`."""
    code = program(ROOT / "docs" / "guides" / f"{page}.md").partition("\nexplore(")[0]
    assert right in code
    script = folder / "page.py"
    script.write_text(code.replace(right, wrong))
    return runpy.run_path(str(script))[SCENARIOS[page]]


@pytest.mark.extended
@pytest.mark.timeout(900)
@pytest.mark.parametrize("page", SCENARIOS)
def test_a_recipe_is_exact_under_faults(page, tmp_path):
    explore(scenario(page, tmp_path))


@pytest.mark.parametrize(
    ("page", "right", "wrong"),
    [
        ("own-database", "if is_new:", "if True:"),
        ("testing-releases", "round(OldWallet", "int(OldWallet"),
    ],
)
def test_a_recipe_fails_without_its_safeguard(page, right, wrong, tmp_path):
    broken = scenario(page, tmp_path, right, wrong)
    with pytest.raises(AssertionError):
        explore(broken)

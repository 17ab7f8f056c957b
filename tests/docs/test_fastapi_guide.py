"""The test that the FastAPI guide shows passes."""

import runpy

from .test_code_blocks import ROOT, program


def test_the_shop_of_the_guide_passes_its_own_test(tmp_path):
    script = tmp_path / "shop.py"
    script.write_text(program(ROOT / "docs/guides/fastapi.md"))
    runpy.run_path(str(script), run_name="shop")["test_shop"](tmp_path)
    assert (tmp_path / "shop.db").exists()

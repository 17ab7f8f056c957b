"""docs/configuration.md links to the reference of every config class."""

import re
from pathlib import Path

from docs._reference.pages import PAGES

PAGE = (Path(__file__).parents[2] / "docs" / "configuration.md").read_text()


def test_each_config_class_is_listed() -> None:
    """`DetectionConfig` only combines other classes."""
    names = {name for page in PAGES.values() for _, (_, name) in page.listed()}
    configs = {name for name in names if name.endswith("Config") or name in ("Limits", "StreamLimits")}
    assert set(re.findall(r"\| \[`(\w+)`\]\(reference/", PAGE)) == configs - {"DetectionConfig"}

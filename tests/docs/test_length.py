"""The manual stays short. Options and exceptions belong in docstrings, which the reference shows."""

from pathlib import Path
from statistics import median

import yaml

ROOT = Path(__file__).parents[2]
PARTS = ("Start", "Agents", "Failures", "Language models", "Security", "Operations", "Add-ons")


def words(entry):
    name = entry if isinstance(entry, str) else next(iter(entry.values()))
    [page] = [path for path in (ROOT / "docs" / name, ROOT / name.replace("index", "README")) if path.exists()]
    return len(page.read_text().split())


def test_the_manual_is_within_its_limits():
    parts = dict(next(iter(part.items())) for part in yaml.safe_load((ROOT / "mkdocs.yml").read_text())["nav"])
    pages = [words(entry) for part in PARTS for entry in parts[part]]
    assert sum(pages) <= 65_000
    assert median(pages) <= 1_200
    assert max(pages) <= 3_000


def test_the_benchmarks_page_is_within_its_limit():
    assert words("benchmarks.md") <= 4_000


def test_the_reference_is_within_its_limit():
    pages = [words(f"reference/{page.name}") for page in (ROOT / "docs" / "reference").glob("*.md")]
    not_generated = ("gateway-protocols.md", "hosted-frameworks.md", "enrollers.md")
    pages += [words(page) for page in not_generated]
    assert 0 < sum(pages) < 120_000

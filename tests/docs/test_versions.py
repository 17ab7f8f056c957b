"""Only the pages about upgrades name older versions, and only CONTRIBUTING.md maps the releases to their commits."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from agentbus import __version__
from bench._harness.checkout import RELEASES

ROOT = Path(__file__).parents[2]
FOLDERS = ("agentbus", "bench", "docs", "examples", "harness")
CONTRIBUTING = ROOT / "CONTRIBUTING.md"
FENCE = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
HASH = re.compile(r"(?<![\w-])(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,40}\b")
ABOUT_VERSIONS = {ROOT / "CHANGELOG.md", ROOT / "docs/upgrading.md"}
OLDER_VERSIONS = {name.removesuffix("-first") for name in RELEASES} - {__version__}
VERSION = re.compile(r"(?<!nats-core )\d+(?:\.\d+){2,}")
SHORT_VERSION = re.compile(r"\b(?:agentbus|release) (\d+\.\d+)(?!\.?\d)", re.IGNORECASE)
BENCHMARK_ARGUMENTS = re.compile(r"python -m bench[^`\n]*|`--[a-z-]+ [^`\n]*`|`[\d.]+-first`")
RELEASES_SECTION = re.compile(r"^## Releases$.*?(?=^## )", re.MULTILINE | re.DOTALL)


def files(pattern: str) -> list[Path]:
    return [*ROOT.glob(pattern), *(path for folder in FOLDERS for path in (ROOT / folder).rglob(pattern))]


def release_hashes(text: str) -> set[str]:
    return {commit for commit in RELEASES.values() if commit[:7] in text}


def hashes(page: str) -> set[str]:
    """Code blocks show hexadecimal ids, so only the hashes of releases count there."""
    return release_hashes(page) | set(HASH.findall(FENCE.sub("", page)))


def older_versions(page: str) -> set[str]:
    """A benchmark's arguments do not count."""
    text = BENCHMARK_ARGUMENTS.sub("", page)
    named = {*VERSION.findall(text), *(f"{short}.0" for short in SHORT_VERSION.findall(text))}
    return named & OLDER_VERSIONS


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        ("Since commit 12ab34c, it works.", {"12ab34c"}),
        ("Pass `--commit 12ab34cd`.", {"12ab34cd"}),
        ("```console\n$ git show f4ffef1\n```", {"f4ffef15"}),
        ("```text\n5cf546ca  payments\n```", set()),
        ("Version 0.3.0 defaced 1048576 bytes of `v1-3fa2b6c0`.", set()),
    ],
)
def test_hashes_are_distinguished_from_numbers_words_and_ids(page: str, expected: set[str]) -> None:
    assert hashes(page) == expected


def test_users_pages_contain_no_commit_hash() -> None:
    found = {path: named for path in files("*.md") if (named := hashes(path.read_text("utf-8")))}
    assert set(found) == {CONTRIBUTING}, found


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        ("Nodes of 0.4.0 ignore it, as in `0.3.0`.", {"0.4.0", "0.3.0"}),
        ("It is new in agentbus 0.2.", {"0.2.0"}),
        ("`python -m bench --release 0.3.0` is slower than 0.4.0.", {"0.4.0"}),
        ("The peer is nats-core 0.2.0.", set()),
        (f"Version {__version__} serves A2A 0.3 at 10.0.1.0 within 0.4 s.", set()),
    ],
)
def test_older_versions_are_distinguished_from_other_numbers(page: str, expected: set[str]) -> None:
    assert older_versions(page) == expected


def test_older_versions_appear_only_in_the_pages_about_versions() -> None:
    pages = {path: path.read_text("utf-8") for path in files("*.md") if path not in ABOUT_VERSIONS}
    pages[CONTRIBUTING] = RELEASES_SECTION.sub("", pages[CONTRIBUTING])
    found = {str(path.relative_to(ROOT)): named for path, page in pages.items() if (named := older_versions(page))}
    assert not found, f"Describe the current behavior, and move the rest to docs/upgrading.md: {found}"


def test_docstrings_and_messages_name_no_release_by_its_hash() -> None:
    found = [path for path in files("*.py") if release_hashes(path.read_text("utf-8"))]
    assert found == [ROOT / "bench/_harness/checkout.py"]


def test_contributing_lists_the_releases_that_benchmarks_accept() -> None:
    rows = re.findall(r"^\| \d[^|]* \| `(\S+)` \| `(\w+)` \|", CONTRIBUTING.read_text("utf-8"), re.MULTILINE)
    assert dict(rows) == RELEASES

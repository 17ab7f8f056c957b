"""docs/reference/ leaves nothing out, and what else says the same agrees. `make check` compares it with the code."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import agentbus
from agentbus import errors
from docs._reference import environment, pages
from docs._reference.__main__ import FOLDER, outdated
from docs._reference.api import Unclear
from docs._reference.errors import kinds
from tests.public_names import public_modules

DOCS = FOLDER.parent
CELL = re.compile(r"(?<!\\)\|")
CONSTANT = r"(?:\w+\.)*_?[A-Z][A-Z0-9_]+\b"
ENUM_MEMBER = r"[A-Z][a-z]\w*\.[A-Z]"


@pytest.fixture(scope="module")
def generated() -> dict[str, str]:
    return pages.everything()


def rows(page: str) -> Iterator[dict[str, str]]:
    """Yield each row of each table, with the column headings as keys."""
    for table in re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE):
        head, _, *body = ([cell.strip() for cell in CELL.split(line)[1:-1]] for line in table.splitlines())
        yield from (dict(zip(head, row, strict=True)) for row in body)


@pytest.mark.slow
def test_no_table_has_an_empty_cell(generated: dict[str, str]) -> None:
    every_row = [(name, row) for name, page in generated.items() for row in rows(page)]
    assert len(every_row) > 1000
    assert [(name, row) for name, row in every_row if not all(row.values())] == []


def test_no_default_is_the_name_of_a_constant(generated: dict[str, str]) -> None:
    in_column = re.compile(rf"`(?!{ENUM_MEMBER}){CONSTANT}`")
    in_signature = re.compile(rf"[(\[ ]\w+=(?!{ENUM_MEMBER})[(\[-]?{CONSTANT}")
    found: list[tuple[str, str]] = []
    for name, page in generated.items():
        signatures = re.findall(r"^(?:\| )?(`[^`]*\)`)(?: \||:|$)", page, re.MULTILINE)
        found += [(name, signature) for signature in signatures if in_signature.search(signature)]
        found += [(name, row["default"]) for row in rows(page) if in_column.fullmatch(row.get("default", ""))]
    assert found == []
    assert "bid_window_s=0.5" in generated["context.md"]


def test_every_public_name_is_on_a_page() -> None:
    shown = {name for page in pages.PAGES.values() for _, (_, name) in page.listed()}
    assert set(agentbus.__all__) - shown - {kind.__name__ for kind in kinds()} == set()


def test_every_other_exported_name_is_shown_by_a_page_or_an_example(generated: dict[str, str]) -> None:
    written = [*DOCS.glob("*.md"), *DOCS.glob("guides/*.md"), *(DOCS.parent / "examples").rglob("*.py")]
    words = set(re.findall(r"\w+", "\n".join([*generated.values(), *(path.read_text() for path in written)])))
    exported = [(module.__name__, name) for module in public_modules() for name in module.__all__]
    assert [(module, name) for module, name in exported if name not in words] == []


def test_internal_arguments_are_left_out() -> None:
    shown = "\n".join(block for name in ("context", "content", "learning") for block in pages.PAGES[name].blocks())
    assert "`timeout_s`" in shown
    assert re.findall(r"`(?:_\w+|Port|Inbound[^`]*|hear_sent)`", shown) == []


def test_a_page_that_was_changed_is_missing_or_is_left_over_is_out_of_date(tmp_path: Path) -> None:
    for name, text in {"same.md": "a", "changed.md": "b", "left-over.md": "c"}.items():
        (tmp_path / name).write_text(text)
    assert outdated({"same.md": "a", "changed.md": "B", "missing.md": "d"}, tmp_path) == [
        "changed.md",
        "left-over.md",
        "missing.md",
    ]


@pytest.mark.parametrize(
    "source",
    [
        "import os\nos.environ['THE_NAME']",
        "import os\nos.environ.get('THE_NAME')",
        "import os\nos.getenv('THE_NAME', 'x')",
        "import os\n'THE_NAME' in os.environ",
        "NAME = 'THE_NAME'\ndef read(environment): return environment.get(NAME)",
        "import os\ndef read(name='THE_NAME'): return os.environ[name]",
    ],
)
def test_an_environment_variable_is_found_however_it_is_read(source: str) -> None:
    assert environment.variables_in(source) == {"THE_NAME"}


@pytest.mark.slow
def test_a_variable_that_nobody_explained_and_one_that_nobody_reads_are_errors() -> None:
    known = environment.read()
    environment.check(known)
    with pytest.raises(Unclear, match="AGENTBUS_NEW: read by the code"):
        environment.check(known | {"AGENTBUS_NEW"})
    with pytest.raises(Unclear, match="AGENTBUS_URL: nobody reads it"):
        environment.check(known - {"AGENTBUS_URL"})


def test_the_codes_on_the_wire_are_those_of_the_errors() -> None:
    text = (DOCS / "wire.md").read_text()
    told = {name: int(code) for name, code in re.findall(r"^\| `(\w+)` \| (\d{3}) \|", text, re.M)}
    assert told or "reference/errors.md" in text
    assert told == {name: getattr(errors, name).code for name in told}


@pytest.mark.parametrize("page", sorted(DOCS.glob("*.md")) + sorted(FOLDER.glob("*.md")), ids=lambda page: page.name)
def test_each_row_of_a_table_has_as_many_cells_as_its_head(page: Path) -> None:
    cells = 0
    for line in page.read_text().splitlines():
        now = len(CELL.findall(line)) if line.startswith("|") else 0
        assert not (cells and now) or now == cells, line
        cells = now

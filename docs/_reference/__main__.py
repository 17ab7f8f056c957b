"""``python -m docs._reference`` writes docs/reference/ and alerts.yml. With ``--check``, it compares the pages."""

from __future__ import annotations

import sys
from pathlib import Path

from .api import ROOT
from .pages import everything
from .problems import ALERTS, alert_rules

FOLDER = ROOT / "docs" / "reference"


def outdated(pages: dict[str, str], folder: Path) -> list[str]:
    """The files that are not what the code says, missing ones and those without a page among them."""
    kept = {path.name: path.read_text() for path in folder.glob("*.md")}
    return sorted(name for name in pages.keys() | kept.keys() if pages.get(name) != kept.get(name))


def main(words: list[str]) -> int:
    """Writes the pages, or compares them."""
    pages = everything()
    wrong = outdated(pages, FOLDER)
    if "--check" in words:
        for name in wrong:
            sys.stderr.write(f"docs/reference/{name}: not what the code says: run `make reference`\n")
        sys.stdout.write(f"reference: {len(pages)} pages, {len(wrong)} out of date\n")
        return 1 if wrong else 0
    ALERTS.write_text(alert_rules())  # tests/monitoring compares this file
    FOLDER.mkdir(exist_ok=True)
    for name in wrong:
        if name in pages:
            (FOLDER / name).write_text(pages[name])
        else:
            (FOLDER / name).unlink()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

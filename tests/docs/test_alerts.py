"""The log events of docs/guides/alerts.md are those of the code."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_the_log_events_are_those_of_the_code() -> None:
    page = (ROOT / "docs" / "guides" / "alerts.md").read_text()
    events = re.findall(r"^\| `([^`]+)` \| (?:error|warning) \|", page, re.M)
    sources = "".join(path.read_text() for path in (ROOT / "agentbus").rglob("*.py"))
    assert len(events) >= 5
    assert [event for event in events if f'"{event}"' not in sources] == []

"""A guarded node refuses all forged frames, and accepts all honest ones."""

from __future__ import annotations

import pytest

from agentbus.security import _frame_signing_guard as guard_module
from tests.security.forged_frames import attacked
from tests.security.honest_traffic import honest

pytestmark = pytest.mark.slow


async def test_no_attack_is_accepted() -> None:
    found = await attacked(400)
    assert sum(tried for _, tried, _, _ in found) == 400
    assert [name for name, _, accepted, _ in found if accepted] == []


async def test_it_tells_of_what_gets_past(monkeypatch: pytest.MonkeyPatch) -> None:
    """With a verification that takes everything, what is altered or re-addressed is accepted, and counted."""
    monkeypatch.setattr(guard_module, "verified", lambda *_: True)
    found = {name: accepted for name, _, accepted, _ in await attacked(200)}
    assert found["on another subject"]
    assert found["re-addressed"] == found["replayed after the window"] == 0, "other checks hold"


def test_nothing_honest_is_refused() -> None:
    frames, refused, told = honest(200)
    assert frames == 200
    assert refused == 0
    assert "3 crashes" in told

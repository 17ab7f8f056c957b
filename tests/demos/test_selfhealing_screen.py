"""What the demo draws in a terminal while it runs."""

from __future__ import annotations

import asyncio
import io

import numpy as np
from rich.console import Console
from rich.live import Live

from agentbus.demos.selfhealing._event_recorder import RunRecorder
from agentbus.demos.selfhealing._run_settings import HealingPlan
from agentbus.demos.selfhealing._terminal_output import HealingLiveView
from agentbus.demos.selfhealing._timeline import RunEventKind


async def test_the_live_view_shows_agents_and_news_as_they_come(monkeypatch) -> None:
    plan = HealingPlan(records=np.zeros((1, 2)), source="nothing", agents=4)
    out = io.StringIO()
    console = Console(file=out, force_terminal=True, width=120, height=40)
    with Live(console=console, auto_refresh=False) as live:
        recorder = RunRecorder(plan.names, HealingLiveView(live, plan))
        later = asyncio.get_running_loop().time() + 1.0
        monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: later, raising=False)
        recorder.add(RunEventKind.CLAIMED, who="agent-2", shard=3)
        shown = out.getvalue()
    assert "agent-4" in shown
    assert "agent-2 now works on shard 3" in shown

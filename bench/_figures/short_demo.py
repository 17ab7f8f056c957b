"""``python -m bench.healing --demo``: whether the short demo passes every time, also on a busy machine.

Each run is the user's command in a new process, at normal priority, and with its own seed. Its time includes the start
and the exit of the command. Every second run has two processes beside it, each of which keeps a CPU core busy.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

RUNS = 10
BUSY_PROCESSES = 2
LIMIT_S = 45.0
"""The bar for the time of a run without busy processes."""
BUSY_LOOP = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: sum(range(100_000))"


@dataclass(frozen=True, slots=True, kw_only=True)
class DemoRun:
    """One run. `result` is the demo's JSON output, or None if the demo has ended with an error."""

    seed: int
    busy: bool
    elapsed_s: float
    result: Mapping[str, Any] | None

    def misses(self) -> list[str]:
        """Describe each bar that was missed. The demo lists every blamed honest agent among its problems."""
        if self.result is None:
            return ["the demo has ended without a result"]
        healed = {fault["kind"] for fault in self.result["faults"] if fault["healed"]}
        found = [f"the fault {kind} was not healed" for kind in ("kill", "lie") if kind not in healed]
        if self.result["equal"] != self.result["records"] or self.result["twice"]:
            found.append("the scores are not exact")
        if not self.busy and self.elapsed_s > LIMIT_S:
            found.append(f"the run took longer than {LIMIT_S:g} s")
        return [*found, *self.result["problems"]]

    def __str__(self) -> str:
        load = f"beside {BUSY_PROCESSES} busy processes" if self.busy else "alone"
        verdict = "; ".join(self.misses()) or "both faults healed, scores exact, no honest agent blamed"
        return f"seed {self.seed}, {load}, {self.elapsed_s:.1f} s: {verdict}"


def run_demo(seed: int, *, busy: bool, secure: bool) -> DemoRun:
    """Run the demo once."""
    options = ["--short", "--json", "--seed", str(seed), *(["--secure"] if secure else [])]
    with ExitStack() as stack:
        for _ in range(BUSY_PROCESSES if busy else 0):
            stack.enter_context(_python("-c", BUSY_LOOP))
        started_s = time.monotonic()
        output, _ = stack.enter_context(_python("-m", "agentbus", "demo", "heal", *options)).communicate()
        elapsed_s = time.monotonic() - started_s
    return DemoRun(seed=seed, busy=busy, elapsed_s=elapsed_s, result=json.loads(output) if output else None)


@contextmanager
def _python(*arguments: str) -> Generator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, *arguments], stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.terminate()

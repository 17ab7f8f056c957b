"""The package starts its tasks with `spawn` or in a `TaskGroup`, so that no failure goes unnoticed."""

import ast
import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "agentbus"
EXCEPTIONS = [  # one entry for each call
    "_concurrency/_tasks.py",  # `spawn` itself
    "entities/_lane_tasks.py",  # One task for each message. Its own callback reports to supervision.
    "runtime/_behaviors/_behavior_worker.py",  # The hot path of messages. Its own callback reports to supervision.
    "testing/_simulation.py",  # The loop is not running yet, and `run` raises the scenario's error.
]


def bare_starts(source):
    """Return the calls that start a task outside a `TaskGroup`."""
    if not re.search(r"create_task|ensure_future|asyncio\.Task\(", source):
        return []
    groups = re.findall(r"TaskGroup\(\) as (\w+)", source) + re.findall(r"(\w+): asyncio\.TaskGroup", source)
    allowed = {f"{prefix}{group}.create_task" for group in groups for prefix in ("", "self._")}
    calls = [ast.unparse(node.func) for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call)]
    return [
        call
        for call in calls
        if re.search(r"\b(create_task|ensure_future|asyncio\.Task)$", call) and call not in allowed
    ]


@pytest.mark.slow
def test_package_starts_no_bare_tasks():
    found = [
        path.relative_to(PACKAGE).as_posix()
        for path in PACKAGE.rglob("*.py")
        for _ in bare_starts(path.read_text("utf-8"))
    ]
    assert sorted(found) == EXCEPTIONS, "Use spawn or OwnedTasks from agentbus._concurrency._tasks."


@pytest.mark.parametrize(
    "call", ["create_task", "get_running_loop().create_task", "asyncio.ensure_future", "asyncio.Task"]
)
def test_bare_start_is_found_beside_a_task_group(call):
    assert bare_starts(f"async with TaskGroup() as tasks:\n tasks.create_task(a())\n {call}(b())") == [call]

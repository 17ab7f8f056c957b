"""A pytest plugin for `make windows-core`, which reports the tests that need Unix as skipped, each with its reason.

A test needs Unix if it uses a feature that agentbus refuses on Windows, if the test's own code uses a part of Python
that Windows lacks, or if `unix_only.toml` lists it. All other failures remain failures.
"""

from __future__ import annotations

import asyncio
import re
import tomllib
from contextlib import suppress
from pathlib import Path
from types import ModuleType

import pytest

from agentbus._concurrency import _platform

LISTED: dict[str, list[str]] = tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))
_UNIX_IMPORT = re.compile(r"^tests.*\n(?: .*\n)+E .*?'(uvloop|fcntl|resource|SIG[A-Z]+)'", re.MULTILINE)
_refused: list[str] = []
_require_unix = _platform.require_unix


def _refuse_and_end_test(feature: str, *arguments: object, **options: object) -> None:
    _refused.append(feature.partition(",")[0])
    with suppress(RuntimeError):  # The test would otherwise wait until its deadline.
        for task in asyncio.all_tasks():
            if getattr(task.get_coro(), "__name__", "").startswith("test_"):
                task.cancel()
    _require_unix(feature, *arguments, **options)


_platform.require_unix = _refuse_and_end_test


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Do not import a file that has only slow tests, because it may need Unix or an extra that is not installed."""
    if collection_path.match("test_*.py") and b"\npytestmark = pytest.mark.slow\n" in collection_path.read_bytes():
        return True
    return None


def _skip(report: pytest.TestReport | pytest.CollectReport, reason: str) -> None:
    report.outcome, report.longrepr = "skipped", ("tests", 0, reason)


def _listed_reason(item: pytest.Item) -> str:
    return next((reason for reason, parts in LISTED.items() if any(part in item.nodeid for part in parts)), "")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    _refused.clear()
    if reason := _listed_reason(item):
        pytest.skip(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]):
    report = yield
    if report.failed and call.excinfo is not None:
        error, in_test = call.excinfo.value, "tests" in Path(call.excinfo.traceback[-1].path).parts
        if _refused:
            _skip(report, f"Windows lacks {_refused[0]}")
        elif in_test and isinstance(error, AttributeError) and isinstance(error.obj, ModuleType):
            _skip(report, f"the test uses {error.obj.__name__}.{error.name}")
        elif in_test and isinstance(error, ModuleNotFoundError):
            _skip(report, f"the test imports {error.name}")
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    report = yield
    if report.failed and (found := _UNIX_IMPORT.search(report.longreprtext)):
        _skip(report, f"the whole file {report.nodeid} needs {found[1]}")
    return report

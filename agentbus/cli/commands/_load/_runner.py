"""Run a load test from the parsed arguments, and report its progress and results."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from argparse import Namespace
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from rich.console import Console

from agentbus._text._terminal_escaping import printable
from agentbus.load import _report as report
from agentbus.load._generator import Generator
from agentbus.load._max_rate_runner import MaxRateResult, MaxRateRunner
from agentbus.load._pass_fail_thresholds import Condition, read_condition, read_limit
from agentbus.load._result import LoadResult
from agentbus.load._send_rate_profiles import SendRate, read_rate
from agentbus.load._single_run import LoadPlan, trial
from agentbus.runtime._shutdown_signals import on_signal

from ... import _output as output
from ..._cancellable_request import asker
from ..._error_output import UsageError
from ..._types._message_type_registry import load_types
from ._message_templates import placeholder_warning, read_texts
from ._target_selection import Make, TargetResolver

NAME = "agentbus-load"
INTERRUPTED = 130


def _read[T](read: Callable[[str], T], text: str) -> T:
    try:
        return read(text)
    except ValueError as error:
        raise UsageError(str(error)) from None


def _check_page(file: Path) -> None:
    """Raise `UsageError` if the report cannot be written, so that the user finds out before the test."""
    if not file.parent.is_dir():
        raise UsageError(f"--plot {str(file)!r}: there is no such folder")
    if file.is_dir():
        raise UsageError(f"--plot {str(file)!r} is a folder. Give a file name, such as {str(file / 'load.html')!r}")
    if not os.access(file if file.exists() else file.parent, os.W_OK):
        raise UsageError(f"--plot {str(file)!r}: you may not write there")


class LoadCommand:
    """One run of ``agentbus load``.

    Args:
        arguments: the command's parsed arguments.
        agent, kind, text: the recipient (empty for any agent), the message type, and the JSON (None with ``--data``).

    Attributes:
        status: the exit status, which `run` sets.

    Raises:
        UsageError: the arguments are invalid.
    """

    def __init__(self, arguments: Namespace, agent: str, kind: str, text: str | None) -> None:
        if (arguments.url or os.environ.get("AGENTBUS_URL", "")).startswith("memory:"):
            raise UsageError(
                "memory:// works only within one process, and this process hosts no agents. Start the "
                "agents with a broker such as embedded:// or nats://..., and use the same URL here"
            )
        if arguments.plot:
            _check_page(Path(arguments.plot))
        self.status = 0
        self._arguments = arguments
        self._agent = agent
        self._kind = kind
        self._texts = read_texts(text, arguments.data)
        self._fail_if = [_read(read_condition, each) for each in arguments.fail_if]
        self._limit = _read(read_limit, arguments.find) if arguments.find else None
        self._plan = self._planned()
        self._stop = asyncio.Event()
        self._last = (0, 0, 0)
        self._invalid: UsageError | None = None

    def _planned(self) -> LoadPlan:
        arguments = self._arguments
        rate = _read(read_rate, arguments.rate)
        if rate is not None and rate[0] != rate[1] and self._limit is not None:
            raise UsageError(f"--find starts at one rate, not a ramp. Write --rate {rate[0]:g}, or leave --rate out")
        return LoadPlan(
            rate=SendRate(*rate, arguments.duration) if rate else None,
            duration_s=arguments.duration,
            in_flight=arguments.in_flight,
            timeout_s=arguments.timeout,
        )

    async def run(self) -> None:
        """Run the test and report the results. Raises any error that prevents the test from starting."""
        arguments = self._arguments
        known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
        async with asker(arguments, NAME) as node:
            finder = TargetResolver(node, arguments, known, self._agent, self._kind, self._texts, self._abort)
            make = await finder.find()
            if any(each.measure == "backlog" for each in self._fail_if) and make().answered:
                raise UsageError("a backlog is measured only for events. For requests, limit the latency: 'p99>50ms'")
            names = await finder.names()
            if text := placeholder_warning(self._texts.preloaded):
                output.note(text)
            hear_no_more = on_signal(self._stop.set)
            try:
                if self._limit is None:
                    found, finding = await trial(make(), self._plan, names, self._stop, self._progress), None
                else:
                    finding = await self._search(make, names, self._limit)
                    found = finding.held or finding.broke or finding.guess
                names.update(await finder.names())  # Nodes may have joined during the test.
            finally:
                hear_no_more()
        self._tell(found, finding)
        if self._invalid is not None:
            raise self._invalid

    def _abort(self, error: UsageError) -> None:
        """End the test at the first invalid message of a large file."""
        self._invalid = self._invalid or error
        self._stop.set()

    async def _search(self, make: Make, names: dict[int, str], limit: Condition) -> MaxRateResult:
        rate = self._plan.rate
        search = MaxRateRunner(make, limit, self._plan, names, self._stop, self._begin, self._progress, self._step)
        return await search.find((rate.first or rate.last) if rate and self._arguments.begin else None)

    # -- progress --------------------------------------------------------------------------------------------------

    def _progress(self, generator: Generator, since_begin_s: float) -> None:
        """Print the figures of the last second."""
        counts = generator.sent, generator.answered, generator.failures.total()
        before = self._last if counts >= self._last and since_begin_s > 1.5 else (0, 0, 0)
        sent, good, failed = (now - was for now, was in zip(counts, before, strict=True))
        self._last = counts
        recent = sorted(generator.recent)
        generator.recent.clear()
        middle, high = (f"{recent[int(len(recent) * share)] * 1e3:.1f} ms" if recent else "-" for share in (0.5, 0.99))
        output.note(
            f"{since_begin_s:4.0f} s  sent {sent}/s  succeeded {good}/s  failed {failed}/s  "
            f"under way {generator.open}  p50 {middle}  p99 {high}"
        )

    def _begin(self, plan: LoadPlan) -> None:
        output.note(f"test: {plan.asked}, for {plan.duration_s:,.1f} s")

    def _step(self, found: LoadResult, held: bool) -> None:
        assert self._limit is not None
        came = "holds" if held else "is broken" + (", but the generator was delayed" if found.spoiled else "")
        output.note(f"{found.asked}: {report.measured(self._limit, found)}: {self._limit.text} {came}")

    # -- results ---------------------------------------------------------------------------------------------------

    def _tell(self, found: LoadResult | None, finding: MaxRateResult | None) -> None:
        lines = report.told(finding) if finding is not None else []
        true = [each for each in self._fail_if if found is not None and each.fails(found)]
        late = next((each for each in true if each.percentile), None)
        if found is not None and finding is None and late is not None:  # Judge the bottleneck by this condition.
            found = replace(found, judged=(late.percentile, late.value))
        if found is not None:
            lines += report.verdict(found, self._fail_if)
        try:
            if self._arguments.json:
                output.record(self._document(found, finding, true))
            else:
                self._show(found, lines, judged=finding is None)
        finally:  # Write the report even if standard output is closed.
            if self._arguments.plot and found is not None:
                self._write(report.page(found, lines if finding is not None else [found.limit.text, *lines]))
        unfinished = finding is not None and (finding.held is None or bool(finding.obstacle))
        nothing = found is None or not found.succeeded or unfinished
        self.status = INTERRUPTED if self._stop.is_set() else int(bool(true) or nothing)

    def _show(self, found: LoadResult | None, lines: list[str], *, judged: bool) -> None:

        console = Console(width=None if sys.stdout.isatty() else 160)
        with console.capture() as shown:  # On a broken pipe, rich itself would exit with status 1.
            if found is not None:
                report.show(console, found, judged=judged)
            for line in lines:
                console.print(printable(line), markup=False, highlight=False, soft_wrap=True)
        output.styled(shown.get().rstrip("\n"))

    def _document(
        self, found: LoadResult | None, finding: MaxRateResult | None, failed_conditions: list[Condition]
    ) -> dict[str, object]:
        document: dict[str, object] = found.document() if found is not None else {}
        document["failed"] = [each.text for each in failed_conditions]
        if finding is not None:
            broke = finding.broke
            document["found"] = {
                "limit": finding.limit.text,
                "rate": round(finding.rate, 3),
                "obstacle": finding.obstacle,
                "broken_at": broke.asked if broke is not None else None,
                "limited_by": broke.limit.who if broke is not None else None,
                "text": broke.limit.text if broke is not None else "",
            }
        return json.loads(json.dumps(document))

    def _write(self, page: str) -> None:
        file = Path(self._arguments.plot)
        try:
            file.write_text(page, encoding="utf-8")
        except OSError as error:
            raise UsageError(f"--plot {str(file)!r}: {error.strerror}") from None
        output.note(f"charts: {file}")

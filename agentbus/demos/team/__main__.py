"""``python -m agentbus.demos.team``: a planner and three workers do a task, while two of them are killed.

Exit status: 0 when all subtasks were answered; 1 when not, or when the run failed; 2 for wrong options; 130 after
Ctrl-C, 143 after SIGTERM.
"""

from __future__ import annotations

import asyncio
import shutil
import sys
import tempfile
import time
from argparse import Namespace
from contextlib import nullcontext
from pathlib import Path

from rich.console import Console
from rich.live import Live

from ._options import parse

FAILED = 1


def main() -> int:
    """Runs the demo as the command line says; returns the exit status."""
    return run(parse())


def run(options: Namespace) -> int:
    """Runs the demo; returns the exit status."""
    from agentbus import AgentBusError
    from agentbus.demos._signals import interruptible
    from agentbus.demos.selfhealing._child_processes import MemberFailed
    from agentbus.observability._log_setup import configure
    from agentbus.observability._terminal import json_text

    from ._approval_prompt import Person
    from ._run_history import Story
    from ._runner import WORKERS, perform
    from ._screen import Picture, Transcript, show_result

    configure("error")
    console = Console(width=None if sys.stdout.isatty() else 100)
    live = console.is_terminal and not options.json
    transcript = Transcript(sys.stdout)
    tell, say = (str, str) if live or options.json else (transcript.tell, transcript.say)
    person = Person(tell)
    story = Story(tuple(WORKERS), tell, person.answer, say)
    folder = Path(tempfile.mkdtemp(prefix="agentbus-team-")).resolve()

    async def work() -> None:
        with person.at_terminal() if live else nullcontext():
            await perform(story, person.key, folder, model=options.model, pace=options.pace)

    async def shown() -> None:
        if not live:
            await work()
            return
        picture = Picture(story, person)
        with Live(console=console, get_renderable=lambda: picture, refresh_per_second=10):
            await work()

    began_s = time.monotonic()
    try:
        _, status = asyncio.run(interruptible(shown()))
    except (AgentBusError, MemberFailed) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return FAILED
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    if status:
        return status
    elapsed_s = time.monotonic() - began_s
    if options.json:
        print(json_text({**story.as_json(), "elapsed_s": round(elapsed_s, 3)}, ensure_ascii=True))
    else:
        show_result(console, story, elapsed_s)
    return 0 if story.ok else FAILED


if __name__ == "__main__":
    sys.exit(main())

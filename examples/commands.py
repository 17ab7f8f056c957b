"""Options and exit handling that the federated learning examples share."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Coroutine
from pathlib import Path
from types import ModuleType
from typing import Any

from rich.console import Console

from agentbus import AgentBusError
from agentbus.observability import configure

from .charts import page


def parser(example: ModuleType) -> argparse.ArgumentParser:
    """Create a parser with the options for the broker and the plot. The example's docstring is the help text."""
    name = example.__name__.rpartition(".")[2]
    found = argparse.ArgumentParser(
        prog=f"python -m {example.__name__}",
        description=example.__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    found.add_argument("--url", help="the broker (default: AGENTBUS_URL, or else the embedded nats-server)")
    found.add_argument(
        "--plot",
        type=_writable,
        metavar="FILE",
        default=f"{name}.html",
        help=f"file for the plot, as HTML or .svg (default {name}.html)",
    )
    return found


def screen() -> Console:
    """Return the console for an example's output."""
    configure("warning")
    return Console(width=None if sys.stdout.isatty() else 140)


def write(path: Path, title: str, about: str, picture: str, console: Console) -> None:
    """Write the plot, and print its path."""
    path.write_text(picture if path.suffix == ".svg" else page(title, about, picture), "utf-8")
    console.print(f"plot: {path}", highlight=False, soft_wrap=True)


def finish(work: Coroutine[Any, Any, None]) -> int:
    """Run an example to completion, and return the exit status."""
    try:
        asyncio.run(work)
    except KeyboardInterrupt:
        return 130
    except (AgentBusError, OSError) as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        return 1
    return 0


def _writable(text: str) -> Path:
    path = Path(text)
    if path.is_dir() or not path.absolute().parent.is_dir():
        raise argparse.ArgumentTypeError(f"{path}: use a file in a folder that is there")
    return path

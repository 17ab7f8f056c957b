"""The command line of the examples that learn: the options they share, and how they end."""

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
    """The options of an example, whose docstring is the help text: the broker, and the file of the plot."""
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
        help=f"the plot, a page; the picture alone if FILE ends with .svg (default {name}.html)",
    )
    return found


def screen() -> Console:
    """Where an example prints."""
    configure("warning")
    return Console(width=None if sys.stdout.isatty() else 140)


def write(path: Path, title: str, about: str, picture: str, console: Console) -> None:
    """Writes the plot, and says where it is."""
    path.write_text(picture if path.suffix == ".svg" else page(title, about, picture), "utf-8")
    console.print(f"plot: {path}", highlight=False, soft_wrap=True)


def finish(work: Coroutine[Any, Any, None]) -> int:
    """Runs an example to its end; returns the exit status."""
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

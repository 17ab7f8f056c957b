"""The command-line options of the team demo, and the check for its extras."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence
from importlib.util import find_spec

from .._option_parsing import parsed

MODEL = "gpt-4.1-mini"
NEEDS = 'the team needs models and keys: pip install "agentbus-network[demo,security]"'


def add_options(parser: ArgumentParser) -> None:
    """Add all options except ``--json``, which every command has."""
    parser.add_argument(
        "--model",
        default=MODEL,
        metavar="NAME",
        help=f"the name of the model on the server at OPENAI_BASE_URL (default {MODEL})",
    )
    parser.add_argument(
        "--pace", type=float, default=10.0, metavar="W", help="words per second of the scripted model (default 10)"
    )


def check(options: Namespace) -> None:
    """Raise `ValueError` if the options are invalid, or an extra is not installed."""
    if not 1.0 <= options.pace <= 1000.0:
        raise ValueError(f"--pace {options.pace:g}: use 1 to 1000 words a second")
    if not options.model.strip():
        raise ValueError("--model: name a model of the server")
    if not all(map(find_spec, ("openai", "pydantic", "nkeys", "nacl"))):
        raise ValueError(NEEDS)


def parse(words: Sequence[str] | None = None) -> Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    about = "A team of language-model agents does a task, while two of them are killed."
    return parsed("agentbus.demos.team", about, add_options, check, words)

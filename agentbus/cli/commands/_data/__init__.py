"""Analyze private data that stays with its owners."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from ..._common_options import Subcommand, add_subcommands

ACTS: dict[str, Subcommand] = {}


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, ACTS)


def execute(arguments: Namespace) -> int:
    return ACTS[arguments.act].execute(arguments)

"""Text and tables in GitHub's Markdown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

LITERAL = re.compile(r"``(.+?)``", re.DOTALL)
CODE = re.compile(r"(`[^`]*`|(?<=\n\n)(?:    .*\n*)+)")
"""Inline code, or an indented block."""


def text(docstring: str) -> str:
    """A docstring's text: double backticks become single ones, and nothing outside of code is taken for HTML."""
    parts = CODE.split(LITERAL.sub(r"`\1`", docstring.strip()).replace("\n::\n\n", "\n").replace("::\n", ":\n"))
    return "".join(part if place % 2 else part.replace("<", "&lt;") for place, part in enumerate(parts))


def cell(content: str) -> str:
    """One line, in which no pipe ends the cell; GitHub wants them escaped in code, too."""
    return " ".join(content.split()).replace("|", "\\|")


def code(content: str) -> str:
    """As code; nothing for nothing."""
    return f"`{content}`" if content else ""


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table without the columns that are empty in every row."""
    lines = [[cell(content) for content in row] for row in rows]
    kept = [place for place in range(len(head)) if any(line[place] for line in lines)]
    shown = [[head[place] for place in kept], ["---"] * len(kept), *([line[place] for place in kept] for line in lines)]
    return "\n".join(f"| {' | '.join(line)} |" for line in shown).replace("| --- ", "|---").replace("--- |", "---|")

"""Text and tables in GitHub's Markdown."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

LITERAL = re.compile(r"``(.+?)``", re.DOTALL)
CODE = re.compile(r"(`[^`]*`|(?<=\n\n)(?:    .*\n*)+)")
"""Inline code, or an indented block."""
MANUAL = re.compile(r"(?<![\w/\[])docs/([\w/-]+\.md)(#[\w-]+)?")
"""The path of a page of the manual, which becomes a link."""


def text(docstring: str) -> str:
    """A docstring's text: double backticks become single ones, and nothing outside of code is taken for HTML."""
    parts = CODE.split(LITERAL.sub(r"`\1`", docstring.strip()).replace("\n::\n\n", "\n").replace("::\n", ":\n"))
    return "".join(
        part if place % 2 else MANUAL.sub(r"[\1](../\1\2)", part.replace("<", "&lt;"))
        for place, part in enumerate(parts)
    )


def cell(content: str) -> str:
    """One line, in which no pipe ends the cell; GitHub wants them escaped in code, too."""
    return " ".join(content.split()).replace("|", "\\|")


def code(content: str) -> str:
    """As code; nothing for nothing."""
    return f"`{content}`" if content else ""


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table, or an empty string if there are no rows."""
    lines = [[cell(content) for content in row] for row in rows]
    if not lines:
        return ""
    shown = [head, ["---"] * len(head), *lines]
    return "\n".join(f"| {' | '.join(line)} |" for line in shown).replace("| --- ", "|---").replace("--- |", "---|")

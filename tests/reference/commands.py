"""commands.md: each command of ``agentbus`` with its arguments, as its parser has them."""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterator
from functools import cache
from importlib import import_module

from agentbus.cli import _main as program
from agentbus.cli._common_options import add_link, add_types

from .markdown import cell, code, table, text

HEAD = ("argument", "default", "meaning")
INTRO = """\
`python -m agentbus` is the same as `agentbus`. [The guide](../guides/command-line.md) has examples.

Every command takes `--json` (print one JSON object per line) and `--debug` (show the traceback of an error).

A `TIME` is a number of seconds, or a number with a unit, such as `500ms`, `30s`, `5m`, `1h` or `7d`.

| exit status | meaning |
|---|---|
| 0 | success |
| 1 | failure |
| 2 | usage error |
| 130 | interrupted by Ctrl-C |
| 141 | the output pipe was closed |

Results go to standard output, and everything else goes to standard error. An error is one line of the form
`error: TYPE: cause and remedy`, where `TYPE` is a class from `agentbus.errors`. With `--json`, an error is an object
with the keys `error`, `text` and `retryable`.

Names and messages come from other machines, and may contain characters that would manipulate your terminal. The
commands therefore escape them in all output, including logs and tracebacks. The only exception is
`agentbus content get -o -`, which writes a file's bytes.

* Control characters, and characters that change the direction of text, appear as `\\x1b` or `\\u202e`. Spaces, hyphens
  and emoji are unchanged.
* JSON output is always valid, and preserves the original text with JSON's own escapes. Numbers that are not finite are
  the strings `"NaN"`, `"Infinity"` and `"-Infinity"`.
* A listed name that contains escapes is quoted for bash and zsh, as in `$'two\\nlines.txt'`. Paste it with the `$` and
  the quotes. Other names are not quoted, even if they contain spaces.
* If an error suggests a command, its arguments are already quoted for the shell.

`call` and `load` read at most 256 MiB of input. `detect` reads any number of lines of up to 16,777,216 characters."""
DEFAULT = re.compile(r"\s*\(default:? ([^()]*)\)")
"""How help texts say a default."""
USUAL = {"help", "json", "debug"}
"""What every command takes."""


def parser(name: str) -> tuple[str, argparse.ArgumentParser]:
    """A command's description and its parser."""
    command = import_module(f"agentbus.cli.commands._{name.replace(' ', '_')}")
    made = argparse.ArgumentParser(prog=f"agentbus {name}", allow_abbrev=False)
    command.configure(made)
    return command.__doc__ or name, made


def spelled(action: argparse.Action) -> str:
    """An argument as it is written: ``-n, --lines COUNT``."""
    value = action.metavar or (action.dest.upper() if action.option_strings else action.dest)
    if action.choices is not None and action.metavar is None:
        value = "{" + ",".join(map(str, action.choices)) + "}"
    if isinstance(value, tuple):
        value = " ".join(value)
    if not action.option_strings:
        return f"{value} ..." if action.nargs in ("*", "+") else str(value)
    names = ", ".join(action.option_strings)
    return names if action.nargs == 0 else f"{names} {value}"


def default(action: argparse.Action) -> str:
    """What holds when the argument is not given."""
    if told := DEFAULT.search(action.help or ""):
        return text(told[1])
    if action.nargs == 0:
        return "off"
    if action.required and action.nargs != "*":
        return "required"
    unset = action.default is False or action.default in (None, "", argparse.SUPPRESS, [], ())
    return "not set" if unset else code(str(action.default))


def meaning(action: argparse.Action) -> str:
    """The help text, without the default."""
    return text(DEFAULT.sub("", action.help or "").replace("%%", "%"))


def rows_of(made: argparse.ArgumentParser) -> list[tuple[str, str, str]]:
    """A row for each argument of a parser."""
    return [
        (code(spelled(action)), default(action), meaning(action))
        for action in made._actions
        if action.dest not in USUAL
        and not isinstance(action, argparse._SubParsersAction)
        and action.help != argparse.SUPPRESS
    ]


@cache
def shared() -> dict[str, list[tuple[str, str, str]]]:
    """The arguments that many commands have, by their heading."""
    groups = {"Broker and realm": add_link, "Message types": add_types}
    found: dict[str, list[tuple[str, str, str]]] = {}
    for title, add in groups.items():
        made = argparse.ArgumentParser()
        add(made)
        found[title] = rows_of(made)
    return found


def arguments(made: argparse.ArgumentParser) -> Iterator[str]:
    """The table of a parser's arguments, with links in place of those that many commands have."""
    rows = rows_of(made)
    common = {title: group for title, group in shared().items() if any(row in group for row in rows)}
    own = [row for row in rows if not any(row in group for group in common.values())]
    if own:
        yield table(HEAD, own)
    if common:
        links = " and ".join(f"[{title.lower()}](#{title.lower().replace(' ', '-')})" for title in common)
        yield f"The command {'also takes' if own else 'takes only'} the options for {links}."


def verbs(made: argparse.ArgumentParser) -> Iterator[tuple[str, str, argparse.ArgumentParser]]:
    """The words that a command takes first: name, summary, parser."""
    for action in made._actions:
        if isinstance(action, argparse._SubParsersAction):
            summaries = {choice.dest: choice.help or "" for choice in action._choices_actions}
            for name, below in action.choices.items():
                yield name, summaries.get(name, ""), below


def page() -> Iterator[str]:
    """The page as blocks."""
    yield "# Commands"
    yield INTRO
    for heading, commands in program.COMMAND_GROUPS.items():
        yield f"**{heading}**"
        rows = [(f"[`agentbus {name}`](#agentbus-{name})", summary) for name, summary in commands.items()]
        yield table(("command", "what it does"), rows)
    for title, group in shared().items():
        yield f"## {title}"
        yield table(HEAD, group)
    for name in program.COMMANDS:
        description, made = parser(name)
        yield f"## agentbus {name}"
        yield text(description)
        yield from arguments(made)
        for verb, summary, below in verbs(made):
            yield f"### agentbus {name} {verb}"
            yield text(cell(below.description or summary)).replace("\\|", "|")
            yield from arguments(below)
        for more in getattr(import_module(f"agentbus.cli.commands._{name}"), "MORE", ()):
            description, made = parser(f"{name} {more}")
            yield f"### agentbus {name} {more}"
            yield text(description)
            yield from arguments(made)

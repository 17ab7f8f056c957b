"""commands.md: each command of ``agentbus`` with its arguments, as its parser has them."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Iterator
from functools import cache
from importlib import import_module

from agentbus.cli import _main as program
from agentbus.cli._common_options import add_link, add_types

from .markdown import code, table, text

Row = tuple[str, str]
HEAD = ("argument", "meaning")
INTRO = """\
`python -m agentbus` is the same as `agentbus`. [The guide](../guides/command-line.md) has examples.

Every command takes `--json` (print one JSON object per line) and `--debug` (show the traceback of an error).

Arguments in brackets are optional, and so are options unless they are marked as required. Options above a
command's subcommands apply to all of them.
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

A command waits up to 10 s for a server that neither accepts nor refuses the connection.

In a realm with identities, a command with `--url` requires the certificate of one of the realm's current servers. With
an identity, and for the backup of a site, it also accepts a certificate that the realm has issued for the address
itself. A site's certificate is never accepted as the hub's certificate. An identity file lists only the servers' names.
A removed server can therefore pose as a current server on the same host, or at its own former address. Only a command
that uses the realm's folder detects such a server.

Names and messages come from other machines, and may contain characters that would manipulate your terminal. The
commands therefore escape them in all output, including logs and tracebacks. The only exception is
`agentbus content get -o -`, which writes a file's bytes.

* Control characters, and characters that change the direction of text, appear as `\\x1b` or `\\u202e`. Spaces, hyphens
  and emoji are unchanged.
* JSON output is always valid, and preserves the original text with JSON's own escapes. Numbers that are not finite are
  the strings `"NaN"`, `"Infinity"` and `"-Infinity"`.
* A listed name that contains escapes is quoted for bash and zsh, as in `$'two\\nlines.txt'`. Paste it with the `$` and
  the quotes. Other names are not quoted, even if they contain spaces.
* If an error suggests a command, its arguments are already quoted for the shell."""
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
        return {"*": "[{} ...]", "+": "{} ...", "?": "[{}]"}.get(str(action.nargs), "{}").format(value)
    names = ", ".join(action.option_strings)
    return names if action.nargs == 0 else f"{names} {value}"


def meaning(action: argparse.Action) -> str:
    """Return the help text, with the default if there is one."""
    said = text((action.help or "").replace("%%", "%"))
    if action.required and action.option_strings:
        return f"{said} (required)"
    unset = action.nargs == 0 or action.default in (None, "", argparse.SUPPRESS, [], ())
    return said if unset or "(default" in said else f"{said} (default: {action.default})"


def rows_of(made: argparse.ArgumentParser) -> list[Row]:
    """A row for each argument of a parser."""
    return [
        (code(spelled(action)), meaning(action))
        for action in made._actions
        if action.dest not in USUAL
        and not isinstance(action, argparse._SubParsersAction)
        and action.help != argparse.SUPPRESS
    ]


@cache
def shared() -> dict[str, list[Row]]:
    """The arguments that many commands have, by their heading."""
    groups = {"Broker and realm": add_link, "Message types": add_types}
    found: dict[str, list[Row]] = {}
    for title, add in groups.items():
        made = argparse.ArgumentParser()
        add(made)
        found[title] = rows_of(made)
    return found


def link(title: str, label: str) -> str:
    """Return a link to a heading of this page."""
    return f"[{label}](#{title.lower().replace(' ', '-')})"


def is_option(row: Row) -> bool:
    """Return whether the row describes an option, and not a positional argument."""
    return row[0].startswith("`-")


def arguments(command: str, rows: list[Row], printed: dict[Row, str], lead: str = "Shared options") -> Iterator[str]:
    """Yield the table of arguments. An option that is in `printed` links to the command that explains it."""
    own: list[Row] = []
    elsewhere: dict[str, list[str]] = {}
    for row in rows:
        if any(row in group for group in shared().values()):
            continue
        if is_option(row) and (first := printed.setdefault(row, command)) != command:
            elsewhere.setdefault(first, []).append(code(row[0].strip("`").split()[0].rstrip(",")))
        else:
            own.append(row)
    yield f"{own[0][0]}: {own[0][1]}." if len(own) == 1 else table(HEAD, own)
    others = [f"{', '.join(names)} as in {link(f'agentbus {first}', first)}" for first, names in elsewhere.items()]
    others += [link(title, title.lower()) for title, group in shared().items() if set(group) & set(rows)]
    if others:
        yield f"{lead}: {'; '.join(others)}."


def subcommands(name: str, made: argparse.ArgumentParser, printed: dict[Row, str]) -> Iterator[str]:
    """Yield the options of all subcommands and the recurring positional arguments, and then each subcommand."""
    below = list(verbs(made))
    every = [rows_of(each) for _, _, each in below]
    counts = Counter(row for rows in every for row in rows)
    common = [row for row, count in counts.items() if count > 1 and (count == len(every) or not is_option(row))]
    yield from arguments(name, common, printed, "Options of every subcommand")
    for (verb, summary, each), rows in zip(below, every, strict=True):
        yield f"### agentbus {name} {verb}"
        positional = [row for row in rows if not is_option(row)]
        if set(positional) & set(common):
            yield code(" ".join([verb, *(label.strip("`") for label, _ in positional)]))
        description = each.description or summary
        yield text(f"{description[0].upper()}{description[1:].removesuffix('.')}.")
        yield from arguments(f"{name} {verb}", [row for row in rows if row not in common], printed)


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
    printed: dict[Row, str] = {}
    for name in program.COMMANDS:
        description, made = parser(name)
        yield f"## agentbus {name}"
        yield text(description)
        yield from arguments(name, rows_of(made), printed)
        yield from subcommands(name, made, printed)
        for more in getattr(import_module(f"agentbus.cli.commands._{name}"), "MORE", ()):
            description, made = parser(f"{name} {more}")
            yield f"### agentbus {name} {more}"
            yield text(description)
            yield from arguments(f"{name} {more}", rows_of(made), printed)

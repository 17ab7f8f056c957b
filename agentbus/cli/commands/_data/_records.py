"""The subcommands that read an owner's folder: ``log`` and ``show``."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.data._owner_folder import Record, read_output, read_records
from agentbus.data._terms import MILLION, epsilon_text

from ... import _output as output
from ..._common_options import Subcommand
from ._asking import output_as_json


def _configure_log(parser: ArgumentParser) -> None:
    parser.add_argument("folder", metavar="FOLDER", help="the folder that was given to 'agentbus data serve --folder'")


def _log(arguments: Namespace) -> int:
    records = read_records(arguments.folder)
    if arguments.json:
        for each in records:
            output.record({**each, "epsilon": each["millionths"] / MILLION} if "millionths" in each else each)
        return 0
    rows = [[each["time"], each["asker"], *_cells(each)] for each in records]
    output.table(("TIME", "ASKER", "QUESTION", "EPSILON", "ANSWER"), rows, ("EPSILON",))
    output.note(f"epsilon spent: {epsilon_text(sum(each.get('millionths', 0) for each in records))}")
    return 0


def _cells(record: Record) -> list[str]:
    kind = record["kind"]
    if kind == "statistic":
        return [record["question"], epsilon_text(record["millionths"]), " ".join(map(str, record["answer"]))]
    if kind == "overlap":
        return [f"overlap of {record['entries']} entries", "", ""]
    reason = f": {record['reason']}" if record.get("reason") else ""
    return [f"{kind} {record.get('id') or record['program']}", "", f"{record['outcome']} by {record.get('by')}{reason}"]


def _configure_show(parser: ArgumentParser) -> None:
    _configure_log(parser)
    parser.add_argument("id", metavar="ID", help="the id from the REQUEST column of 'agentbus approve ls'")


def _show(arguments: Namespace) -> int:
    stored = read_output(arguments.folder, arguments.id)
    result: bytes = stored["output"]
    if arguments.json:
        output.record({**stored, **output_as_json(result)})
        return 0
    output.note(f"{stored['asker']} has run {stored['program']}. The output has {len(result)} bytes")
    output.line(f"failure: {visible(stored['failure'].encode())}" if stored["failure"] else visible(result))
    return 0


def visible(result: bytes) -> str:
    """Escape everything but printable ASCII, and spaces at the ends of lines, so that the approver sees each byte."""
    lines: list[str] = []
    for line in result.removesuffix(b"\n").split(b"\n"):
        text = line.decode("latin-1").encode("unicode_escape").decode()
        kept = text.rstrip(" ")
        lines.append(kept + "\\x20" * (len(text) - len(kept)))
    return "\n".join(lines)


LOG = Subcommand("show the questions, answers and approvals in an owner's folder", _configure_log, _log)
SHOW = Subcommand(
    "show a program's complete result, so that you can decide whether to approve it", _configure_show, _show
)

"""The subcommands that read an owner's folder: ``log`` and ``show``."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections import Counter

from agentbus.data._audit_counts import read_counts
from agentbus.data._owner_folder import Record, read_output, read_records
from agentbus.data._terms import MILLION, epsilon_text

from ... import _output as output
from ..._common_options import Subcommand
from ._asking import output_as_json


def _configure_log(parser: ArgumentParser) -> None:
    parser.add_argument("folder", metavar="FOLDER", help="the folder that was given to 'agentbus data serve --folder'")


def _log(arguments: Namespace) -> int:
    records = read_records(arguments.folder)
    counts = _counts(arguments.folder, records)
    if arguments.json:
        for each in records:
            output.record({**each, "epsilon": each["millionths"] / MILLION} if "millionths" in each else each)
        for each in counts:
            output.record(each)
        return 0
    rows = [[each["time"], each["asker"], *_cells(each)] for each in (*records, *counts)]
    output.table(("TIME", "ASKER", "QUESTION", "EPSILON", "ANSWER"), rows, ("EPSILON",))
    tested = Counter[str]()
    for each in records:
        tested[each["asker"]] += each.get("entries", 0)
    for asker, entries in (+tested).items():
        output.note(f"entries tested by {asker}: {entries:,}")
    if (spent := sum(each.get("millionths", 0) for each in records)) or not tested.total():
        output.note(f"epsilon spent: {epsilon_text(spent)}")
    return 0


def _counts(folder: str, records: list[Record]) -> list[Record]:
    """Return the counts of repeats and refusals. A repeat gets the question and the answer that it has repeated."""
    keys, shown = ("question", "millionths", "terms"), ("question", "answer", "values", "margin", "read_at")
    stored = {tuple(map(each.get, keys)): each for each in records if each["kind"] == "statistic"}
    counts = read_counts(folder)
    for each in counts:
        about = each.pop("about")
        source: Record = stored.get(tuple(map(about.get, keys))) or about
        each.update({name: source[name] for name in (*shown, "reason") if name in source})
    return counts


def _answer(record: Record) -> str:
    if "values" not in record:  # A stored record may have only the numbers from which an asker computes values.
        return f"raw numbers: {' '.join(map(str, record['answer']))}" if "answer" in record else ""
    values = ", ".join(f"{label}: {value:.15g}" for label, value in record["values"].items())
    return f"{values} (margin {record['margin']:g})"


def _cells(record: Record) -> list[str]:
    kind = record["kind"]
    if record.get("lost"):
        cost = [epsilon_text(record["millionths"]), ""] if kind == "statistic" else ["", f"{record['entries']} entries"]
        return ["(missing from this folder, but counted on the broker)", *cost]
    if kind == "statistic":
        return [record["question"], epsilon_text(record["millionths"]), _answer(record)]
    if kind in ("repeat", "refusal"):
        times = "once" if record["count"] == 1 else f"{record['count']:,} times since {record['first']}"
        if kind == "repeat":
            return [f"{record.get('question', 'other questions')} (repeated {times})", "0", _answer(record)]
        return [f"refused {times}", "0", record.get("reason", "")]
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


LOG = Subcommand("show the answers, repeats, refusals and approvals in an owner's folder", _configure_log, _log)
SHOW = Subcommand(
    "show a program's complete result, so that you can decide whether to approve it", _configure_show, _show
)

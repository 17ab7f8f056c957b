"""Fetch and print the bidding decisions about jobs for ``agentbus why``."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from agentbus._inspection._job_decisions import read_decisions
from agentbus._support._subjects import Subjects
from agentbus.errors import NoResponders

from ..._broker_connection import linked
from ..._common_options import again
from ..._output import LiveTable

COLUMNS = ("TIME", "AGENT", "NODE", "DECISION", "DETAILS")
JOB_COLUMNS = ("TIME", "JOB", "OUTCOME", "DETAILS")
ENDS = ("done", "not done")
NEWEST = 50
"""The number of jobs that are listed if no ID is given."""


async def show_newest(arguments: Namespace) -> None:
    """List the newest jobs of all nodes. Raises `NoResponders` if no node knows a job."""
    async with linked(arguments.url, arguments.realm, arguments.identity) as link:
        known = read_decisions(
            await link.collect(Subjects(arguments.realm).why(), timeout_s=arguments.timeout, required=True)
        )
    entries = [entry for entry in known if entry["what"] in ENDS][-NEWEST:]
    if not entries:
        text = f"no node of realm {arguments.realm!r} knows of any job. Only running nodes remember recent jobs"
        if known:
            about = again(arguments, "why", known[-1]["job"])
            text = (
                "no job has ended yet, or the nodes that offered the jobs have stopped. Look up a job by its "
                f"ID: {about}"
            )
        raise NoResponders(text)
    with LiveTable(JOB_COLUMNS, (), live=False) as screen:
        if arguments.json:
            screen.records(entries)
        else:
            screen.rows([[_time(entry), entry["job"], entry["what"], _facts(entry)] for entry in entries])


def show_decisions(entries: Sequence[Mapping[str, Any]], *, as_json: bool) -> None:
    """Print the decisions about a job."""
    with LiveTable(COLUMNS, (), live=False) as screen:
        if as_json:
            screen.records(entries)
        else:
            screen.rows([[_time(entry), _who(entry), entry["node"], entry["what"], _facts(entry)] for entry in entries])


def _time(entry: Mapping[str, Any]) -> str:
    return datetime.fromtimestamp(entry["at_us"] / 1e6, UTC).strftime("%H:%M:%S.%f")


def _who(entry: Mapping[str, Any]) -> str:
    behavior = entry["facts"].get("behavior")
    return f"{entry['agent']}.{behavior}" if behavior else entry["agent"]


def _facts(entry: Mapping[str, Any]) -> str:
    facts: dict[str, object] = {name: fact for name, fact in entry["facts"].items() if fact is not None}
    return ", ".join(f"{name} {_format_fact(fact)}" for name, fact in facts.items() if name != "behavior")


def _format_fact(fact: object) -> str:
    return f"{fact:g}" if isinstance(fact, float) else str(fact)

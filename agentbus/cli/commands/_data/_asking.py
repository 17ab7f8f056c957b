"""The subcommands of an asker: ``ls``, ``ask``, ``overlap`` and ``run``."""

from __future__ import annotations

import base64
import sys
from argparse import ArgumentParser, Namespace
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import Any

from agentbus._concurrency._interrupts import run_async
from agentbus.data import Count, Histogram, Mean, Statistic, Sum, ask, overlap
from agentbus.data._ask import dry_run
from agentbus.data._codec import DataOffer, DescribeData, RunAtData, read_columns
from agentbus.data._private_table import read_list
from agentbus.data._run_at import DEADLINE_S, send_program
from agentbus.data._terms import MILLION, NumericColumn, epsilon_text
from agentbus.errors import ConfigurationError, NoResponders
from agentbus.hire._sandbox import feature_names
from agentbus.runtime._node import Node

from ... import _output as output
from ..._broker_connection import own_name
from ..._cancellable_request import asker
from ..._common_options import Subcommand, add_link, blocking, count, duration, seconds
from ..._error_output import UsageError
from ._check import add_format, format_of


def _add_asker(parser: ArgumentParser, timeout_s: float | None) -> None:
    if timeout_s is not None:
        text = f"how long to wait for the owners (default: {timeout_s:g} s)"
        parser.add_argument("--timeout", type=seconds, default=timeout_s, metavar="TIME", help=text)
    parser.add_argument("--name", help="your name as the asker, in a realm without identities (default: a random name)")
    add_link(parser)


def _node(arguments: Namespace) -> AbstractAsyncContextManager[Node]:
    if arguments.name and arguments.identity is not None and arguments.name != arguments.identity.node:
        raise UsageError(f"the identity has the name {arguments.identity.node!r}. Leave out --name")
    return asker(arguments, arguments.name or own_name())


async def _ls(arguments: Namespace) -> None:
    async with _node(arguments) as node:
        try:
            replies = await node.gather(DescribeData(), DataOffer, timeout_s=arguments.timeout)
            offers = sorted(((reply.sender, reply.message) for reply in replies), key=lambda pair: pair[0])
        except NoResponders:
            output.note(f"no owner has answered in realm {arguments.realm!r}. agentbus data serve starts one")
            return
    for owner, error in replies.failures.items():
        output.note(f"{owner} is not listed: {error}")
    if not offers:
        output.note(
            f"no owner has answered in realm {arguments.realm!r}. An owner that cannot renew its lease does not "
            "answer, so check the logs of your owners before you start another owner"
        )
    elif arguments.json:
        for owner, offer in offers:
            output.record(_offer_as_json(owner, offer))
    else:
        rows = [[owner, offer.kind, *_offer_as_cells(offer)] for owner, offer in offers]
        output.table(("NAME", "KIND", "LEFT", "PROGRAMS", "COLUMNS"), rows)


def _offer_as_json(owner: str, offer: DataOffer) -> dict[str, Any]:
    if offer.kind == "cohort":
        return {"name": owner, "kind": offer.kind, "assembly": offer.assembly, "ranges": offer.ranges}
    if offer.kind != "table":
        return {"name": owner, "kind": offer.kind, "most": offer.budget, "left": offer.left}
    columns = {
        each.name: {"from": float(each.low * each.step), "to": float(each.high * each.step), "step": float(each.step)}
        if isinstance(each, NumericColumn)
        else list(each.categories)
        for each in read_columns(offer.columns).values()
    }
    budget = {"epsilon": offer.budget / MILLION, "left": offer.left / MILLION, "edition": offer.edition}
    terms = {"programs": offer.programs, "rows_per_person": offer.rows_per_person or 1, "columns": columns}
    return {"name": owner, "kind": offer.kind, **budget, **terms}


def _offer_as_cells(offer: DataOffer) -> list[str]:
    if offer.kind == "cohort":
        return ["", "", f"alleles{' and ranges' if offer.ranges else ''} of {offer.assembly}"]
    if offer.kind != "table":
        return [f"{offer.left} of {offer.budget} entries" if offer.budget else "", "", ""]
    rows = f"; up to {offer.rows_per_person} rows per person" if offer.rows_per_person > 1 else ""
    return [
        f"epsilon {epsilon_text(offer.left)} of {epsilon_text(offer.budget)}",
        "yes" if offer.programs else "no",
        "; ".join(f"{each.name}: {each}" for each in read_columns(offer.columns).values()) + rows,
    ]


def _configure_ask(parser: ArgumentParser) -> None:
    parser.add_argument("question", choices=("count", "sum", "mean", "histogram"), help="what to compute")
    parser.add_argument("column", nargs="?", metavar="COLUMN", help="the column of a sum, a mean or a histogram")
    parser.add_argument("--step", type=float, metavar="WIDTH", help="the width of a histogram's bins")
    parser.add_argument(
        "--where",
        action="append",
        default=[],
        metavar="COMPARISON",
        help="use only the rows that meet this condition, such as 'stage >= 2'; repeatable",
    )
    parser.add_argument(
        "--epsilon",
        type=float,
        required=True,
        help="how much of each owner's privacy budget to spend; a larger value gives a more accurate answer",
    )
    parser.add_argument("--to", action="append", required=True, metavar="OWNER,...", help="the owners to ask")
    parser.add_argument(
        "--enough", type=count, metavar="N", help="accept a partial result from at least N owners (default: all)"
    )
    parser.add_argument("--dry-run", action="store_true", help="print only the answer's margin, and spend nothing")
    parser.add_argument(
        "--rows",
        type=count,
        metavar="N",
        help="for the dry run of a mean: your estimate of the number of matching rows",
    )
    _add_asker(parser, 60.0)


def _question(arguments: Namespace) -> Count | Sum | Mean | Histogram:
    kind, column, where = arguments.question, arguments.column, arguments.where
    if arguments.step is not None and kind != "histogram":
        raise UsageError("--step applies only to a histogram. Leave it out")
    if arguments.rows and not (arguments.dry_run and kind == "mean"):
        raise UsageError("--rows applies only to a mean with --dry-run. Leave it out")
    if kind == "count":
        if column:
            raise UsageError("count takes no column. Choose the rows with --where")
        return Count(where=where)
    if not column:
        raise UsageError(f"{kind} needs a column, as in agentbus data ask {kind} age")
    if kind == "histogram":
        return Histogram(column, arguments.step, where=where)
    return (Sum if kind == "sum" else Mean)(column, where=where)


def _owners(arguments: Namespace) -> list[str]:
    return [name.strip() for names in arguments.to for name in names.split(",") if name.strip()]


async def _ask(arguments: Namespace) -> Statistic:
    question = _question(arguments)
    async with _node(arguments) as node:
        return await ask(
            node,
            question,
            epsilon=arguments.epsilon,
            to=_owners(arguments),
            enough=arguments.enough,
            timeout_s=arguments.timeout,
        )


async def _dry_run(arguments: Namespace) -> None:
    question, owners = _question(arguments), _owners(arguments)
    async with _node(arguments) as node:
        margin, warnings = await dry_run(node, question, arguments.epsilon, owners, arguments.rows, arguments.timeout)
    for warning in warnings:
        output.note(f"warning: {warning}")
    if arguments.json:
        output.record({"margin": margin})
    else:
        output.line(f"margin: {_rounded(margin, 3)}")
        output.note("the margin holds with a probability of 95 %; nothing was spent")


def _execute_ask(arguments: Namespace) -> int:
    """Print the statistic. The exit status is 1 if an owner is missing from it."""
    if arguments.dry_run:
        run_async(_dry_run(arguments))
        return 0
    result = run_async(_ask(arguments))
    read_at = {owner: time.isoformat() for owner, time in result.read_at.items()}
    failures = {owner: f"{type(error).__name__}: {error}" for owner, error in result.failures.items()}
    if arguments.json:
        sources = {"owners": result.owners, "failures": failures, "read_at": read_at}
        output.record({"values": result.values, "margin": result.margin, **sources})
    else:
        margin = _rounded(result.margin, 3)
        digits = 6 if arguments.question == "mean" else 15
        rows = [[label, _rounded(value, digits), margin] for label, value in result.values.items()]
        output.table(((arguments.column or "rows").upper(), "VALUE", "MARGIN"), rows, ("VALUE", "MARGIN"))
        output.note(f"answered by {', '.join(result.owners)}; each margin holds with a probability of 95 %")
        for owner, time in read_at.items():
            output.note(f"the answer of {owner} is from its table as it was read at {time}")
        for owner, failure in failures.items():
            output.note(f"{owner} is not included: {failure}")
    return int(bool(failures))


def _rounded(number: float, digits: int) -> str:
    return (
        str(round(number)) if isinstance(number, int) or abs(number) >= 10 ** (digits - 1) else f"{number:.{digits}g}"
    )


def _configure_overlap(parser: ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the CSV file with your entries")
    parser.add_argument("--column", required=True, metavar="NAME", help="the column with your entries")
    parser.add_argument("--to", required=True, metavar="OWNER", help="the owner of the other list")
    add_format(parser)
    _add_asker(parser, 3600.0)


async def _overlap(arguments: Namespace) -> None:
    entries, summary = read_list(arguments.file, arguments.column, format_of(arguments))
    for warning in summary.warnings:
        output.note(f"warning: {warning}")
    async with _node(arguments) as node:
        common = await overlap(node, entries, to=arguments.to, timeout_s=arguments.timeout)
    for entry in sorted(common):
        if arguments.json:
            output.record({"entry": entry})
        else:
            output.line(entry)
    output.note(f"entries in both lists: {len(common)}")


def _configure_run(parser: ArgumentParser) -> None:
    parser.add_argument("program", metavar="PROGRAM.wasm", help="a WASI module that reads CSV from standard input")
    parser.add_argument("--to", required=True, metavar="OWNER", help="the owner of the table")
    parser.add_argument(
        "--id",
        help="an id that you choose for the request. The owner stores the request for 30 days, and you can repeat the "
        "command to resume it (default: the request is withdrawn when this command ends)",
    )
    parser.add_argument(
        "--deadline",
        type=duration,
        default=DEADLINE_S,
        metavar="TIME",
        help="how long to wait until the program and its output are approved (default: 1d)",
    )
    parser.add_argument("--fixed-clock", action="store_true", help="give the program a frozen clock")
    parser.add_argument(
        "--seeded-random",
        action="store_true",
        help="give the program predictable random bytes, which Rust's HashMap needs",
    )
    _add_asker(parser, None)


def _read_module(path: str) -> bytes:
    try:
        module = Path(path).read_bytes()
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from None
    if not module.startswith(b"\0asm"):
        raise ConfigurationError(f"{path} is not a WebAssembly module. Compile the program for wasm32-wasi")
    return module


async def _run(arguments: Namespace) -> None:
    module = _read_module(arguments.program)
    async with _node(arguments) as node:
        address = await node.content.put(module)
        output.note(f"sending {address} to {arguments.to}, where the program and then its output need approval")
        if arguments.id is None:
            output.note("the request is withdrawn if this command ends. Pass --id to be able to continue it later")
        features = feature_names(fixed_clock=arguments.fixed_clock, seeded_random=arguments.seeded_random)
        request = RunAtData(program=address, features=features)
        result = await send_program(node, request, arguments.to, arguments.id, arguments.deadline, output.note)
    if arguments.json:
        output.record({"program": address, **output_as_json(result)})
    elif output.on_terminal():
        output.line(result.decode(errors="backslashreplace").removesuffix("\n"))
    else:
        sys.stdout.buffer.write(result)


def output_as_json(result: bytes) -> dict[str, str]:
    """Return a program's output as text, and exactly as Base64."""
    return {"output": result.decode(errors="backslashreplace"), "base64": base64.b64encode(result).decode()}


LS = Subcommand("list the owners with their columns and budgets", partial(_add_asker, timeout_s=1.0), blocking(_ls))
ASK = Subcommand("ask for a statistic with differential privacy", _configure_ask, _execute_ask)
OVERLAP = Subcommand(
    "print the entries that your list shares with an owner's list", _configure_overlap, blocking(_overlap)
)
RUN = Subcommand("run a WebAssembly program on an owner's table", _configure_run, blocking(_run))

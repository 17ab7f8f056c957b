"""Which pages the reference has, and what is on each."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from importlib import import_module

from . import commands, environment, errors
from .api import of, said_of, written
from .markdown import code, table, text

NOTE = "<!-- Made from the code by `make reference`: change the docstrings, not this page. -->"
WHOLE = frozenset({"Node", "Context", "Speaker"})
"""Classes whose methods are shown with all their arguments."""
HIDDEN = {"Node": ("abort", "activity", "adopt", "agent_changed", "agent_ended", "make_rng")}
"""Methods for the packages of agentbus, not for programs."""
TITLES = {"Speaker": "Messages"}
"""Headings of classes that programs don't name."""


@dataclass(frozen=True, slots=True)
class Page:
    """A page of classes and functions.

    Attributes:
        title: its heading.
        names: ``module:Name``, or ``module`` for all that a module offers.
        intro: the first paragraph; by default what the first module says of itself.
    """

    title: str
    names: tuple[str, ...]
    intro: str = ""

    def blocks(self) -> Iterator[str]:
        """The page as blocks."""
        yield f"# {self.title}"
        yield self.intro or paragraph(self.names[0])
        messages: list[str] = []
        constants: list[str] = []
        for place, (module, name) in self.listed():
            if not name:
                if place:
                    yield f"## {module}"
                    yield paragraph(module)
                continue
            thing = getattr(import_module(module), name)
            descriptor = getattr(thing, "DESCRIPTOR", None)
            if file := getattr(descriptor, "file", None):
                parts = getattr(descriptor, "fields", None) or getattr(descriptor, "values", ())
                said = ", ".join(code(part.name) for part in parts)
                messages.append(f"| {code(name)} | {said} | `protos/{file.name}` |")
                continue
            if isinstance(thing, str | int | float):
                constants.append(f"| {code(name)} | {code(repr(thing))} | {said_of(module, name)} |")
                continue
            blocks = list(of(module, name, "###" if place else "##", full=name in WHOLE, hidden=HIDDEN.get(name, ())))
            yield f"## {TITLES[name]}" if name in TITLES else blocks[0]
            yield from blocks[1:]
        if constants:
            yield "## Constants"
            yield "\n".join(("| name | value | meaning |", "|---|---|---|", *constants))
        if messages:
            yield "## Protobuf messages"
            yield "\n".join(("| type | fields or values | defined in |", "|---|---|---|", *messages))

    def listed(self) -> Iterator[tuple[bool, tuple[str, str]]]:
        """Whether it stands below a heading of its module, the module and the name; each thing once. An empty name
        begins a module."""
        seen: set[int] = set()
        for place, chosen in enumerate(self.names):
            module, _, one = chosen.partition(":")
            if not one:
                yield place > 0, (module, "")
            names = (one,) if one else import_module(module).__all__
            for name in names:
                thing = getattr(import_module(module), name)
                own_name = getattr(thing, "__name__", name)
                if own_name != name and own_name in names:
                    continue  # an alias
                if id(thing) not in seen:
                    seen.add(id(thing))
                    yield place > 0 and not one, (module, name)


def paragraph(module: str) -> str:
    """What a module says of itself first."""
    docstring = written(module).docstring
    return text(docstring.value.split("\n\n")[0]) if docstring else ""


PAGES: Mapping[str, Page] = {
    "node": Page(
        "Node",
        (
            "agentbus:Node",
            "agentbus:run",
            "agentbus:StreamLimits",
            "agentbus.limits:Limits",
            "agentbus.limits:Rate",
            "agentbus.collector:short_pauses",
        ),
        "A node hosts agents on one connection. It also has the methods of [a context](context.md#messages) that send: "
        "`publish`, `send`, `request`, `gather`, `stream`, `stream_all`, `delegate` and `negotiate`.",
    ),
    "context": Page(
        "Context",
        (
            "agentbus:Context",
            "agentbus.agents._requests:Speaker",
            "agentbus:Delivery",
            "agentbus:Reply",
            "agentbus:Replies",
            "agentbus:Answer",
            "agentbus:Answers",
            "agentbus:Endpoint",
        ),
        "Every behavior gets a `Context` as its last argument, `ctx`.",
    ),
    "decorators": Page(
        "Agents and their decorators",
        (
            "agentbus:on",
            "agentbus:rpc",
            "agentbus.approvals:two_of",
            "agentbus:every",
            "agentbus:on_start",
            "agentbus:on_stop",
            "agentbus:lifespan",
            "agentbus:cooperative",
            "agentbus:competitive",
            "agentbus:hybrid",
            "agentbus:Agent",
            "agentbus:Supervision",
            "agentbus:Backoff",
        ),
        "A decorator marks what a method of an `Agent` does. A mistake raises `DefinitionError` at import.",
    ),
    "messages": Page(
        "Declared messages",
        ("agentbus.declared", "agentbus:to_dict", "agentbus:from_dict"),
        "A message type is a Python class, or comes from a `.proto` file.",
    ),
    "jobs": Page(
        "Jobs: award rules and results",
        (
            "agentbus:lowest_bid",
            "agentbus:second_price",
            "agentbus.awards:best",
            "agentbus.awards:lowest_bids",
            "agentbus.awards:Bid",
            "agentbus.deals:Deal",
            "agentbus.deals:Winner",
            "agentbus.deals:Contract",
        ),
        "An award rule says which bid for a job wins, and at what price: "
        "`ctx.delegate(job, Result, award=second_price())`.",
    ),
    "middleware": Page(
        "Middleware",
        tuple(f"agentbus.middleware:{name}" for name in ("deadline", "retry", "limit", "dedupe", "trace")),
        "Middleware wraps handlers: `Node(middleware=[...])` all of a node, `@on(..., middleware=(...,))` one. "
        "The first is outermost.",
    ),
    "peers": Page(
        "Peers and faults",
        (
            *(f"agentbus:{name}" for name in ("Peer", "PeerId", "PeerView")),
            *(f"agentbus.peers:{name}" for name in ("PeerProvider", "Electorate", "Standing", "StandingView")),
            *(f"agentbus.faults:{name}" for name in ("Fault", "PeerEvent", "PeerEventKind")),
            *(f"agentbus.faults:{name}" for name in ("FAILED", "LYING", "SLOW", "ERRING", "OVERLOADED", "SILENT")),
            *(f"agentbus.faults:{name}" for name in ("FALSE_ACCUSER", "MISBEHAVING")),
        ),
        'Agents hear of other nodes by `@on(PeerEvent, topic="{node}")` and `@on(Fault, topic="{node}")`. '
        "The constants are the kinds of faults.",
    ),
    "transport": Page(
        "Transports",
        tuple(
            f"agentbus.transport:{name}"
            for name in ("Transport", "Subscription", "Consumption", "Job", "LinkState", "FrameGuard", "Opened")
        ),
        "The interface between agentbus and a broker. `agentbus.testing.check_transport` tests an implementation.",
    ),
    "membership": Page("Membership", ("agentbus.membership",)),
    "aggregation": Page("Aggregation", ("agentbus.aggregation",)),
    "storage": Page("Storage", ("agentbus.storage", "agentbus.storage.leases", "agentbus.storage.turns")),
    "content": Page("Content", ("agentbus.content",)),
    "learning": Page("Learning", ("agentbus.learning", "agentbus.learning.adapters")),
    "conversations": Page("Conversations", ("agentbus.conversations",)),
    "security": Page("Security", ("agentbus.security", "agentbus.security.electorate", "agentbus.security.scores")),
    "realm": Page(
        "Realms of identities",
        (
            "agentbus.security.realm:create",
            "agentbus.security.realm:RealmFolder",
            "agentbus.security.realm:Layout",
            "agentbus.security.realm:Wanted",
            "agentbus.security.realm:serve_realm",
            "agentbus.security.enroller:Enroller",
        ),
        "What `agentbus realm`, `agentbus identity` and `agentbus server --secure` do, for programs.",
    ),
    "admission": Page(
        "Admission",
        tuple(
            f"agentbus.security.admission:{name}"
            for name in (
                *("Admission", "AllOf", "RealmKey", "Quorum", "Puzzle", "Quota", "Probation"),
                *("Application", "Admitted", "Declined", "Voucher", "vouch", "solve"),
            )
        ),
        "An admission policy decides which newcomers an enroller lets in, and with what vote.",
    ),
    "approvals": Page("Approvals", ("agentbus.security.approvals",)),
    "sealing": Page("Encrypted payloads", ("agentbus.security.sealing",)),
    "detection": Page("Detection", ("agentbus.detection", "agentbus.detection.detectors")),
    "healing": Page("Healing", ("agentbus.healing",)),
    "sharding": Page("Sharding", ("agentbus.sharding",)),
    "market": Page("Market", ("agentbus.market", "agentbus.market.escrow")),
    "agreements": Page(
        "Agreements",
        tuple(
            f"agentbus.market.agreements:{name}"
            for name in (
                *("Agreement", "AgreementState", "Demand", "Offer", "Acceptance", "Escrowed", "Usage", "Approval"),
                *("Contest", "Ruling", "Paid", "Instruct", "Moved"),
            )
        ),
        "An `Agreement` goes from a demand to its payment on the escrow ledger.",
    ),
    "ledger": Page("Audit log", ("agentbus.ledger",)),
    "blackboard": Page("Blackboard", ("agentbus.blackboard",)),
    "testing": Page("Testing", ("agentbus.testing",)),
}
OTHERS: Mapping[str, tuple[str, Callable[[], Iterator[str]]]] = {
    "errors": ("every error, its code, its cause and a remedy", errors.page),
    "commands": ("the commands of `agentbus` with their options", commands.page),
    "environment": ("environment variables", environment.page),
}


def index() -> Iterator[str]:
    """The page that lists the pages."""
    yield "# Reference"
    rows = [(f"[{page.title}]({name}.md)", _contents(name, page)) for name, page in PAGES.items()]
    rows += [(f"[{name.capitalize()}]({name}.md)", said) for name, (said, _) in OTHERS.items()]
    yield table(("page", "contents"), rows)


def _contents(file: str, page: Page) -> str:
    """The names that have a heading on a page, or for a whole package what it says of itself."""
    if not page.intro:
        return f"`{page.names[0]}`: {paragraph(page.names[0])}"
    things = {name: getattr(import_module(module), name) for _, (module, name) in page.listed() if name}
    names = [name for name, thing in things.items() if callable(thing) and not getattr(thing, "DESCRIPTOR", None)]
    return ", ".join(f"[`{name}`]({file}.md#{_anchor(name)})" for name in names)


def _anchor(name: str) -> str:
    return TITLES.get(name, name).lower()


def everything() -> dict[str, str]:
    """Every page, by the name of its file."""
    pages = {"README": index, **{name: page.blocks for name, page in PAGES.items()}}
    pages |= {name: page for name, (_, page) in OTHERS.items()}
    return {f"{name}.md": "\n\n".join(filter(None, (NOTE, *blocks()))) + "\n" for name, blocks in pages.items()}

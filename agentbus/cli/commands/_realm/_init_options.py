"""The options that define a new realm's contents and its admission rules.

``agentbus realm init`` and ``agentbus server --secure`` share them.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Any

from agentbus._support._storage_defaults import HUB

from ..._common_options import whole_seconds
from ..._error_output import UsageError

if TYPE_CHECKING:
    from agentbus.security.realm._admission_config import AdmissionConfig
    from agentbus.security.realm._operator_folder import RealmFolder
    from agentbus.security.realm._permissions import Layout

WORDS = ("bucket", "job", "escrow", "entity", "admit", "quota", "probation")


def add_founding(add: Callable[..., Any], *, name: str = "--name") -> None:
    """Add the options for a new realm. `add` is an ``add_argument`` method, and `name` is the flag for its name."""
    add(name, dest="realm_name", default="default", metavar="NAME", help="the name of the new realm (default: default)")
    add_contents(add)
    add(
        "--admit",
        action="append",
        default=[],
        metavar="FORM",
        help="a condition that a new node must meet to join the realm. 'join-key': the node knows the realm's shared "
        "secret. 'quorum:K': K members vouch for the node. 'puzzle:BITS': the node computes a proof of work. Repeat "
        "the option to require several conditions (default: join-key)",
    )
    add(
        "--quota",
        type=_quota,
        default="",
        metavar="N/TIME[:no-vote]",
        help="let each member sponsor at most N new nodes within TIME. The sponsor is the signer of a node's "
        "first voucher. Further nodes are declined, or with ':no-vote' admitted without a vote",
    )
    add(
        "--probation",
        type=whole_seconds,
        default=0,
        metavar="TIME",
        help="how long a new node must wait before it may vote",
    )


def _quota(text: str) -> str:
    """Convert the period of a quota to seconds. The admission config validates the rest."""
    number, _, rest = text.partition("/")
    period, colon, beyond = rest.partition(":")
    return f"{number}/{whole_seconds(period)}{colon}{beyond}" if period[-1:].isalpha() else text


def add_contents(add: Callable[..., Any]) -> None:
    """Add the options for buckets, jobs, ledgers and entities. `add` is an ``add_argument`` method."""
    add(
        "--bucket",
        action="append",
        default=[],
        metavar="NAME[=KEYS]",
        help="add a key-value bucket; repeatable. An agent may write the keys that match KEYS, where {agent} is "
        "its name and > matches the rest of a key, or by default the keys that start with its name and a dot",
    )
    add(
        "--job",
        action="append",
        default=[],
        metavar="NAME",
        help="add a sharded job, whose inputs are divided among workers; repeatable",
    )
    add(
        "--escrow",
        action="append",
        default=[],
        metavar="NAME",
        help="add an escrow ledger, which holds the accounts for payments between agents; repeatable",
    )
    add(
        "--entity",
        action="append",
        default=[],
        metavar="NAME[=SITE]",
        help="add an entity class by its agent name; repeatable. SITE is where it runs (default: the hub)",
    )


def entities_of(words: Iterable[str], sites: Collection[str] = ()) -> dict[str, str]:
    """Parse ``NAME[=SITE]`` arguments into the site of each entity, which is empty for the hub."""
    entities: dict[str, str] = {}
    for word in words:
        name, _, site = word.partition("=")
        if site not in ("", HUB, *sites):
            raise UsageError(f"--entity {word}: the realm has no site {site!r}. Add it with agentbus site add first.")
        entities[name] = "" if site == HUB else site
    return entities


def entity_words(layout: Layout) -> list[str]:
    """Format a realm's entities as ``NAME[=SITE]``."""
    return [f"{name}={site}" if (site := layout.entity_sites.get(name)) else name for name in layout.entities]


def buckets_of(words: Iterable[str]) -> dict[str, list[str]]:
    """Parse ``NAME[=KEYS]`` arguments into the writable key patterns of each bucket."""
    buckets: dict[str, list[str]] = {}
    for word in words:
        name, _, keys = word.partition("=")
        buckets.setdefault(name, []).append(keys or "{agent}.>")
    return buckets


def layout_of(arguments: Namespace) -> Layout:
    """Build the realm's layout from the arguments."""
    from agentbus.security.realm._permissions import Layout

    buckets = buckets_of(("checkpoints", *arguments.bucket))
    return Layout(
        realm=arguments.realm_name,
        buckets=buckets,
        jobs=tuple(arguments.job),
        escrows=tuple(arguments.escrow),
        entities=tuple(entities_of(arguments.entity)),
    )


def demands_of(arguments: Namespace) -> AdmissionConfig:
    """Build the realm's admission config from the arguments."""
    from agentbus.security.realm._admission_config import JOIN_KEY, AdmissionConfig

    return AdmissionConfig(
        admit=tuple(arguments.admit) or (JOIN_KEY,), quota=arguments.quota, probation_s=arguments.probation
    )


def given(arguments: Namespace) -> list[str]:
    """Return the flags for a new realm that were given, except for the realm's name."""
    return [f"--{word}" for word in WORDS if getattr(arguments, word)]


def check_founded(arguments: Namespace, realm: RealmFolder) -> None:
    """Raise `UsageError` if the options differ from an existing realm, because they would have no effect."""
    from agentbus.security.realm._admission_config import read_demands

    wished, made = layout_of(arguments), realm.state.layout
    asked, demanded = demands_of(arguments), read_demands(realm.enroller)
    same = {
        "bucket": {name: set(keys) for name, keys in wished.buckets.items()}
        == {name: set(keys) for name, keys in made.buckets.items()},
        "job": set(wished.jobs) == set(made.jobs),
        "escrow": set(wished.escrows) == set(made.escrows),
        "entity": set(wished.entities) == set(made.entities),
        "admit": set(asked.admit) == set(demanded.admit),
        "quota": asked.quota == demanded.quota,
        "probation": asked.probation_s == demanded.probation_s,
    }
    if other := [f"--{word}" for word, equal in same.items() if getattr(arguments, word) and not equal]:
        raise UsageError(
            f"the realm in {realm.folder} was created with other values for {', '.join(other)}. Leave these "
            "options out, and use agentbus realm change, or create another realm with --data. The admission "
            "rules are in enroller/admission.json"
        )


def files_of(realm: RealmFolder) -> dict[str, Any]:
    """Return the realm's name, URLs and paths for display."""
    return {
        "realm": realm.public.realm,
        "urls": [*realm.state.server_urls.values()],
        "machines": [str(realm.folder / name) for name in realm.state.machines],
        "servers": [str(realm.server(number)) for number in realm.state.server_urls],
        "enroller": str(realm.enroller),
        "joiner": str(realm.joiner),
        "join_key": str(realm.enroller / "join.key"),
        "offline": str(realm.folder / "offline"),
    }

"""The options for creating a realm: its contents, and the conditions for newcomers.

`agentbus realm init` and `agentbus server --secure` share them.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from ..._common_options import whole_seconds
from ..._error_output import UsageError

if TYPE_CHECKING:
    from agentbus.security.realm._admission_config import AdmissionConfig
    from agentbus.security.realm._folder import RealmFolder
    from agentbus.security.realm._permissions import Layout

WORDS = ("bucket", "job", "escrow", "admit", "quota", "probation")


def add_founding(add: Callable[..., Any], *, name: str = "--name") -> None:
    """The words. `add`: a parser's `add_argument`, or a group's; `name`: the word for the realm's name."""
    add(name, dest="realm_name", default="default", metavar="NAME", help="the new realm's name (default: default)")
    add_contents(add)
    add(
        "--admit",
        action="append",
        default=[],
        metavar="FORM",
        help="a condition for newcomers: join-key, quorum:K (K members vouch), puzzle:BITS (a speed bump); "
        "repeatable, and all must be met (default: join-key)",
    )
    add(
        "--quota",
        type=_quota,
        default="",
        metavar="N/TIME[:no-vote]",
        help="how many newcomers one sponsor may bring in that time; more are declined, or have no vote",
    )
    add(
        "--probation",
        type=whole_seconds,
        default=0,
        metavar="TIME",
        help="seconds in which a newcomer has no vote",
    )


def _quota(text: str) -> str:
    """A quota, its period in seconds. `AdmissionConfig` checks the rest."""
    number, _, rest = text.partition("/")
    period, colon, beyond = rest.partition(":")
    return f"{number}/{whole_seconds(period)}{colon}{beyond}" if period[-1:].isalpha() else text


def add_contents(add: Callable[..., Any]) -> None:
    """The words for what there is in a realm. `add`: a parser's `add_argument`, or a group's."""
    add(
        "--bucket",
        action="append",
        default=[],
        metavar="NAME[=KEYS]",
        help="a bucket, and the keys that agents may write, where {agent} is the agent's name (default: {agent}.>); "
        "repeatable",
    )
    add("--job", action="append", default=[], metavar="NAME", help="a sharding job; repeatable")
    add("--escrow", action="append", default=[], metavar="NAME", help="an escrow ledger; repeatable")


def buckets_of(words: Iterable[str]) -> dict[str, list[str]]:
    """The buckets that ``NAME[=KEYS]`` say, to the keys that agents may write."""
    buckets: dict[str, list[str]] = {}
    for word in words:
        name, _, keys = word.partition("=")
        buckets.setdefault(name, []).append(keys or "{agent}.>")
    return buckets


def layout_of(arguments: Namespace) -> Layout:
    """The `Layout` that the words say."""
    from agentbus.security.realm._permissions import Layout

    buckets = buckets_of(("checkpoints", *arguments.bucket))
    return Layout(
        realm=arguments.realm_name, buckets=buckets, jobs=tuple(arguments.job), escrows=tuple(arguments.escrow)
    )


def demands_of(arguments: Namespace) -> AdmissionConfig:
    """The `AdmissionConfig` that the words say."""
    from agentbus.security.realm._admission_config import JOIN_KEY, AdmissionConfig

    return AdmissionConfig(
        admit=tuple(arguments.admit) or (JOIN_KEY,), quota=arguments.quota, probation_s=arguments.probation
    )


def given(arguments: Namespace) -> list[str]:
    """Those words that were given, as they are written; without the realm's name."""
    return [f"--{word}" for word in WORDS if getattr(arguments, word)]


def check_founded(arguments: Namespace, realm: RealmFolder) -> None:
    """Raises `UsageError` for words that a realm which is there already does not follow: they make none anew."""
    from agentbus.security.realm._admission_config import read_demands

    wished, made = layout_of(arguments), realm.state.layout
    asked, demanded = demands_of(arguments), read_demands(realm.enroller)
    same = {
        "bucket": {name: set(keys) for name, keys in wished.buckets.items()}
        == {name: set(keys) for name, keys in made.buckets.items()},
        "job": set(wished.jobs) == set(made.jobs),
        "escrow": set(wished.escrows) == set(made.escrows),
        "admit": set(asked.admit) == set(demanded.admit),
        "quota": asked.quota == demanded.quota,
        "probation": asked.probation_s == demanded.probation_s,
    }
    if other := [f"--{word}" for word, equal in same.items() if getattr(arguments, word) and not equal]:
        raise UsageError(
            f"the realm in {realm.folder} was made otherwise than {', '.join(other)} says: leave the word out "
            "(see agentbus realm show), or make another realm with --data; who is admitted stands in "
            "enroller/admission.json"
        )


def files_of(realm: RealmFolder) -> dict[str, Any]:
    """What there is in a realm's folder, for the user."""
    return {
        "realm": realm.public.realm,
        "urls": list(realm.public.urls),
        "servers": [str(realm.server(number + 1)) for number in range(realm.state.servers)],
        "enroller": str(realm.enroller),
        "joiner": str(realm.joiner),
        "join_key": str(realm.enroller / "join.key"),
        "offline": str(realm.folder / "offline"),
    }

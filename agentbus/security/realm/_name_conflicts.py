"""Keep the names of nodes apart from the names of other nodes' agents. This module does no I/O.

A node may send under its own name, so a node with the name of another node's agent could act as that agent. A key holds
its names for as long as it can connect or renew. A key that is enrolled for ``*`` holds the names that it has
reserved, which a node does before it starts an agent.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from ...errors import Conflict, Refused
from .._nkeys import public_nkey
from ..electorate._model import Member
from ._identity_issuer import Wanted

MAX_HOSTED = 1024
"""The number of names that one node can reserve. The limit keeps its record in the register small."""
_SUFFIXES = r"(-\d+)?(-[a-z2-7]{6})?"


def check_names(wanted: Wanted, holders: Sequence[Member], held: Collection[str] = ()) -> None:
    """Raise `Refused` if an enrolment would cause a new conflict.

    Args:
        holders: The keys that can connect or renew.
        held: The node name and the agent names that the requester already has. Their conflicts are not new.
    """
    for holder in holders:
        if holder.key == wanted.key or not _are_rivals(holder, wanted):
            continue
        if _has_agent_name(wanted, holder) and wanted.node not in held and not _is_replica(holder, wanted):
            raise Refused(
                f"the node name {wanted.node!r} is the name of an agent of node {holder.node!r} "
                f"(key {public_nkey(holder.key)}). Choose another node name, or revoke that node."
            )
        if holder.node in wanted.names and holder.node not in held and not _is_replica(wanted, holder):
            raise Refused(
                f"the agent name {holder.node!r} is the name of node {holder.node!r} "
                f"(key {public_nkey(holder.key)}). Choose another agent name, or revoke that node."
            )


def check_joined_nodes(wanted: Wanted, holders: Sequence[Member], held: Collection[str]) -> None:
    """Raise `Conflict` if a node with a join token has the name of a wanted agent, and is not enrolled for it.

    Unlike `check_names`, this accepts the node names that the operator has assigned.
    """
    for holder in holders:
        is_new = holder.node in wanted.names and holder.node not in held
        if is_new and holder.token and _are_rivals(holder, wanted) and not _may_host_own_name(holder):
            raise Conflict(
                f"the agent name {holder.node!r} is the name of node {holder.node!r} (key {public_nkey(holder.key)}), "
                "which could send as that agent. Choose another agent name, or revoke that node."
            )


def with_reserved(member: Member, wanted: Wanted) -> Member:
    """Return the entry of a member that hosts the wanted agents. Raises `Refused`."""
    if member.names not in (None, ("*",)):
        raise Refused(f"the register does not list node {wanted.node!r} with an enrolment for '*'. Enroll it by hand.")
    older = [name for name in member.hosted if name not in wanted.names]
    return replace(member, hosted=(*older, *wanted.names)[-MAX_HOSTED:])


def agents_of(member: Member) -> tuple[str, ...]:
    """Return the agent names that a member holds."""
    return member.hosted if member.names in (None, ("*",)) else member.names or ()


def _has_agent_name(node: Member | Wanted, host: Member) -> bool:
    return node.node in (host.names or ()) or (node.node in agents_of(host) and not _may_host_own_name(node))


def _may_host_own_name(node: Member | Wanted) -> bool:
    """A node that is enrolled for the agent with its own name gains no right from that name."""
    return not {node.node, "*"}.isdisjoint(node.names or ())


def names_of(member: Member | None) -> tuple[str, ...]:
    """Return the node name and the agent names that are on record for a member."""
    return () if member is None else (member.node, *(member.names or ()))


def conflicts(holders: Sequence[Member]) -> Iterator[tuple[str, list[str]]]:
    """Yield the name of each node that has the name of an agent, with the other nodes that may host that agent."""
    hosts = defaultdict[str, list[Member]](list)
    for holder in holders:
        for name in agents_of(holder):
            hosts[name].append(holder)
    for node, holder in sorted({each.node: each for each in holders}.items()):
        others = (host for host in hosts[node] if host.key != holder.key and not _is_replica(host, holder))
        if rivals := {host.node for host in others if _are_rivals(holder, host) and _has_agent_name(holder, host)}:
            yield node, sorted(rivals)


def _is_replica(node: Member | Wanted, first: Member | Wanted) -> bool:
    """Return whether `first` is named after its own agent, and `node` has that name with the suffix of a joined copy.

    A second process or a container that has lost its key gets such a suffix. The first node is enrolled for the agent,
    so its name gives it no further right.
    """
    return first.node in (first.names or ()) and bool(re.fullmatch(re.escape(first.node) + _SUFFIXES, node.node))


def _are_rivals(one: Member, other: Member | Wanted) -> bool:
    """The keys of one node are no rivals. Neither are enrollers, which all host an agent with the first one's name."""
    return one.node != other.node and not one.role == other.role == "enroller"

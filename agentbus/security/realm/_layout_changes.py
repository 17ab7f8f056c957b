"""Changes a realm's contents: buckets, sharding jobs, escrow ledgers, and their sizes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from ...errors import ConfigurationError
from ._permissions import Layout


def without(
    layout: Layout, *, buckets: Iterable[str] = (), jobs: Iterable[str] = (), escrows: Iterable[str] = ()
) -> Layout:
    """The layout without these. Raises `ConfigurationError` if one of them is not in it."""
    gone = {"bucket": {*buckets}, "job": {*jobs}, "escrow ledger": {*escrows}}
    there = {"bucket": {*layout.buckets}, "job": {*layout.jobs}, "escrow ledger": {*layout.escrows}}
    for kind, names in gone.items():
        if missing := names - there[kind]:
            known = ", ".join(sorted(there[kind])) or "none"
            raise ConfigurationError(f"realm {layout.realm!r} has no {kind} {min(missing)!r}: there is {known}")
    named = gone["bucket"] | gone["escrow ledger"]
    return replace(
        layout,
        buckets={name: keys for name, keys in layout.buckets.items() if name not in gone["bucket"]},
        jobs=tuple(job for job in layout.jobs if job not in gone["job"]),
        escrows=tuple(escrow for escrow in layout.escrows if escrow not in gone["escrow ledger"]),
        rooms={name: room for name, room in layout.rooms.items() if name not in named},
        former_jobs=_joined(layout.former_jobs, gone["job"]),
        former_escrows=_joined(layout.former_escrows, gone["escrow ledger"]),
    )


def beside(
    layout: Layout,
    *,
    buckets: Mapping[str, Sequence[str]] | None = None,
    jobs: Iterable[str] = (),
    escrows: Iterable[str] = (),
    rooms: Mapping[str, int] | None = None,
) -> Layout:
    """The layout with these added; an existing bucket gets further keys. Raises `ConfigurationError`,
    `SubjectError`."""
    keys = {name: tuple(patterns) for name, patterns in layout.buckets.items()}
    for name, patterns in (buckets or {}).items():
        keys[name] = _joined(keys.get(name, ()), patterns)
    jobs, escrows = _joined(layout.jobs, jobs), _joined(layout.escrows, escrows)
    return replace(
        layout,
        buckets=keys,
        jobs=jobs,
        escrows=escrows,
        rooms={**layout.rooms, **(rooms or {})},
        former_jobs=tuple(job for job in layout.former_jobs if job not in jobs),
        former_escrows=tuple(escrow for escrow in layout.former_escrows if escrow not in escrows),
    )


def _joined(some: Iterable[str], others: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*some, *others)))

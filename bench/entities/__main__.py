"""Measure entities, and print each figure beside its limit.

The folder with the logs is kept only if a figure misses its limit, or if a part cannot be completed (exit status 2).

The timed parts use ``sync_interval: always``. The reference on nats-py is a JetStream consumer with a read, a
compare-and-set and an acknowledgement, 64 at once. In ``rate`` and ``cluster``, both sides get their input in atomic
batches. A single server flushes each ``--ordinary`` publish, which limits the rate of any consumer. ``restate`` and
``signed`` keep 256 ordinary publishes or calls in flight. Restate runs with four partitions, its default fsync, no
journal retention, and its Python SDK on Granian.

The goal of ``request`` is the time of Restate. A request waits for an atomic batch, which a single server stages on
disk with several flushes.

In ``exact``, half of the faults kill or freeze a process before, between or after the two steps of a commit. The others
stop, kill or freeze processes at random times, or kill the broker. An audit replays the broker's log in a sequential
model, and compares every outcome and account. ``no-marker`` patches out the commit marker, to show that the audit then
finds repeated or wrong outcomes.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from agentbus.observability._log_setup import configure as configure_logs

from .._harness.processes import ROOT
from ..failover.parts import Part, run_parts
from .exact import exact, without_marker
from .id_rates import id_rates, recording_rates
from .rates import against_baseline, against_restate, request_time, with_identities
from .resent import frozen, resent
from .restate_server import INSTALL
from .scale import copies, growth, idle, takeover
from .schedules import schedules
from .simulation import simulation
from .states import states
from .year import year

PARTS = {
    "exact": "a shop in three processes, with kills and freezes inside commits",
    "no-marker": "the same shop with the marker patched out, which the audit must detect",
    "simulation": "the shop in the simulation, with seeded faults",
    "year": "a simulated year with twelve reminders, with skip and with sleep",
    "schedules": "a simulated year of cron reminders with faults, against an independent calculation",
    "states": "time and memory of read_states with ten times as many keys",
    "resent": "requests with ids through faults, each sent until it is answered",
    "frozen": "requests with ids while one of two copies is frozen",
    "ids": "rates with and without ids, and against an earlier version",
    "recording": "entities, durable handlers and turns on one server, against a version that records no calls",
    "rate": "events a second on one server, against nats-py",
    "cluster": "events a second on three servers, against nats-py",
    "signed": "events a second on three servers, with and without identities",
    "restate": "events a second on one server, against Restate",
    "request": "the time of one request on one server, against Restate",
    "takeover": "a takeover after kill -9, with many keys and reminders",
    "growth": "memory and CPU time with ten times as many keys",
    "copies": "CPU time for an event in its holder and in another copy, with identities",
    "idle": "CPU time and writes of an idle node",
}
_OPTIONALLY_SIGNED = ("exact", "no-marker", "recording")
_RESTATE = ".venv-restate"


def arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    listed = "\n".join(f"  {name:12}{description}" for name, description in PARTS.items())
    parser = argparse.ArgumentParser(
        prog="python -m bench.entities",
        description=__doc__,
        epilog=f"parts:\n{listed}\n\nto install Restate:\n  {INSTALL.format(_RESTATE)}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help="the parts to run (default: all)")
    add("--identities", action="store_true", help="run 'exact', 'no-marker' and 'recording' with identities")
    add("--ordinary", action="store_true", help="feed 'rate' and 'cluster' with ordinary publishes instead of batches")
    add("--check", action="store_true", help="exit with status 1 if a figure misses its limit")
    add("--json", action="store_true", help="print JSON")
    add("--orders", type=int, default=20_000, help="orders, or requests in 'resent' (default: %(default)s)")
    add("--faults", type=int, default=30, help="faults in 'exact', 'no-marker', 'resent' (default: %(default)s)")
    add("--commit", help="the earlier version or commit (default: 0.3.0 in 'ids' and 'copies', else 0.5.0)")
    add("--seeds", type=int, default=200, help="number of seeds in 'simulation' (default: %(default)s)")
    add("--first-seed", type=int, default=0, metavar="SEED", help="the first of these seeds (default: %(default)s)")
    add("--keys", type=int, default=10_000, help="keys; times ten in 'takeover', 'growth', 'states' (default: 10000)")
    add("--rounds", type=int, default=5, help="repetitions of each timed figure (default: %(default)s)")
    add("--duration", type=float, default=60, metavar="SECONDS", help="duration of 'idle' (default: %(default)s)")
    add("--restate", type=Path, default=ROOT / _RESTATE, metavar="FOLDER", help=f"see below (default: {_RESTATE})")
    asked = parser.parse_args(argv)
    if unknown := set(asked.parts) - set(PARTS):
        parser.error(f"there is no part {min(unknown)!r}. Choose from {', '.join(PARTS)}.")
    if not all(value > 0 for value in (asked.orders, asked.faults, asked.seeds, asked.rounds, asked.duration)):
        parser.error("--orders, --faults, --seeds, --rounds and --duration must be above 0.")
    if asked.keys < 2:
        parser.error("--keys must be at least 2.")
    return asked


def main(argv: Sequence[str] | None = None) -> int:
    asked = arguments(argv)
    shop = {"identities": asked.identities, "orders": asked.orders, "faults": asked.faults}
    keys, rounds, installed = asked.keys, asked.rounds, asked.restate.absolute()
    parts: dict[str, Part] = {
        "exact": partial(exact, **shop),
        "no-marker": partial(without_marker, **shop),
        "simulation": partial(simulation, seeds=range(asked.first_seed, asked.first_seed + asked.seeds)),
        "year": partial(year, rounds=rounds),
        "schedules": schedules,
        "states": partial(states, keys=10 * keys, rounds=rounds),
        "resent": partial(resent, requests=asked.orders, faults=asked.faults),
        "frozen": frozen,
        "ids": partial(id_rates, commit=asked.commit or "0.3.0", keys=keys, rounds=rounds),
        "recording": partial(
            recording_rates, commit=asked.commit or "0.5.0", identities=asked.identities, keys=keys, rounds=rounds
        ),
        "rate": partial(against_baseline, servers=1, batched=not asked.ordinary, keys=keys, rounds=rounds),
        "cluster": partial(against_baseline, servers=3, batched=not asked.ordinary, keys=keys, rounds=rounds),
        "signed": partial(with_identities, keys=keys, rounds=rounds),
        "restate": partial(against_restate, installed=installed, keys=keys, rounds=rounds),
        "request": partial(request_time, installed=installed, rounds=rounds),
        "takeover": partial(takeover, keys=10 * keys, rounds=rounds),
        "growth": partial(growth, keys=10 * keys, rounds=rounds),
        "copies": partial(copies, commit=asked.commit or "0.3.0", keys=keys, rounds=rounds),
        "idle": partial(idle, keys=keys, duration_s=asked.duration),
    }

    def title(name: str) -> str:
        return f"{name}: {PARTS[name]}{', with identities' if asked.identities and name in _OPTIONALLY_SIGNED else ''}"

    chosen = {name: parts[name] for name in asked.parts or PARTS}
    about = {"identities": asked.identities} if asked.json else None
    return run_parts(chosen, title, check=asked.check, json_fields=about)


if __name__ == "__main__":
    configure_logs("error")
    sys.exit(main())

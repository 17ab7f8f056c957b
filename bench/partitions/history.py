"""The history of a run: one file of JSON lines for each process.

All times come from `time.monotonic`, which is the same clock in every process and network namespace of a machine. The
start of a call is read before the call and its end after it, so the recorded interval contains the real one.
"""

from __future__ import annotations

import json
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

HOSTS: tuple[str, ...] = ("n1", "n2", "n3")
VICTIM, MAJORITY = HOSTS[0], HOSTS[1:]
OPERATOR, RUNNER = "operator", "runner"
FUNDS = 1_000_000
"""The balance of each host's escrow account before the first payment."""


def next_host(host: str, steps: int = 1) -> str:
    """Return a neighbor in the ring of hosts. Each host pays the next host."""
    return HOSTS[(HOSTS.index(host) + steps) % len(HOSTS)]


@dataclass(frozen=True, slots=True)
class Record:
    """One call or observation. ``record["name"]`` returns one of its facts.

    Attributes:
        began_s, ended_s: The start and the end of a call. They are equal for an observation.
        error: The name of the exception that ended the call, or an empty string.
    """

    kind: str
    host: str
    began_s: float
    ended_s: float
    error: str = ""
    facts: Mapping[str, Any] = field(default_factory=dict[str, Any])

    def __getitem__(self, name: str) -> Any:
        return self.facts[name]


class Recorder:
    """Appends the records of one process to its file."""

    def __init__(self, folder: Path, host: str) -> None:
        self.host = host
        self._path = folder / f"{host}.jsonl"

    def note(self, kind: str, /, *, began_s: float | None = None, error: str = "", **facts: object) -> None:
        """Write a record that ends now."""
        now = time.monotonic()
        line = {"kind": kind, "host": self.host, "began_s": now if began_s is None else began_s, "ended_s": now}
        with self._path.open("a", encoding="utf-8") as file:
            file.write(json.dumps({**line, "error": error, "facts": facts}) + "\n")


@dataclass(frozen=True, slots=True)
class Episode:
    """One fault, and the recovery after it, which lasts until `until_s`."""

    fault: str
    began_s: float
    healed_s: float
    until_s: float

    def contains(self, time_s: float) -> bool:
        return self.began_s <= time_s <= self.until_s


class History:
    """The records of all processes, by kind."""

    def __init__(self, records: Iterable[Record] = ()) -> None:
        self._by_kind: defaultdict[str, list[Record]] = defaultdict(list)
        self._offsets: dict[Path, int] = {}
        for record in records:
            self._by_kind[record.kind].append(record)

    def read(self, folder: Path) -> History:
        """Add the complete lines that were written since the last call, and return this history."""
        for path in sorted(folder.glob("*.jsonl")):
            with path.open("rb") as file:
                file.seek(self._offsets.get(path, 0))
                data = file.read()
            data = data[: data.rfind(b"\n") + 1]
            self._offsets[path] = self._offsets.get(path, 0) + len(data)
            for line in data.splitlines():
                record = Record(**json.loads(line))
                self._by_kind[record.kind].append(record)
        return self

    def all(self, kind: str, host: str = "") -> list[Record]:
        """Return the records of a kind in the order of their ends, from one host or from all hosts."""
        found = (record for record in self._by_kind[kind] if host in ("", record.host))
        return sorted(found, key=lambda record: record.ended_s)

    def ok(self, kind: str, host: str = "") -> list[Record]:
        """Like `all`, but without the calls that failed."""
        return [record for record in self.all(kind, host) if not record.error]

    def succeeded(self, kind: str, host: str, since_s: float, until_s: float = float("inf")) -> bool:
        """Return whether a call both began and succeeded within these times."""
        return any(
            record.host == host and not record.error and since_s <= record.began_s and record.ended_s <= until_s
            for record in reversed(self._by_kind[kind])
        )

    def episodes(self) -> list[Episode]:
        return [Episode(each["fault"], each.began_s, each["healed_s"], each.ended_s) for each in self.all("episode")]

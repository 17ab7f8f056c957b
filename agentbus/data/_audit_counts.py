"""Counts the repeated questions and the refusals of each asker, in ``counts.json`` in the owner's folder.

These requests cost no budget, so a record for each would let an asker fill the owner's disk. The counts are in a file
of their own, so that they can never change the budget.

The file has at most 10,000 separate counts of repeats and 1,000 of refusals. Beyond that, it has one count for each
known asker, and one for all other askers.
"""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Collection
from pathlib import Path

from .._support._file_operations import replace_file, sync_path
from ..errors import ConfigurationError, StorageFailed
from ._owner_folder import Record, iso_time

COUNTS = "counts.json"
MOST = {"repeat": 10_000, "refusal": 1_000}
"""The most counts of each kind with full details. Further requests are counted for each asker, or for `OTHERS`."""
OTHERS = "(others)"
_FIELDS: dict[str, type] = {"kind": str, "asker": str, "about": dict, "count": int, "first": str, "time": str}


class AuditCounts:
    """The counts of an owner whose folder is open.

    Args:
        askers: The names that always get a count of their own.

    Raises:
        ConfigurationError: The file is damaged.
    """

    def __init__(self, folder: Path, askers: Collection[str]) -> None:
        self._folder = folder
        self._askers = askers
        self._lock = threading.Lock()
        self._counts = {_key(each["kind"], each["asker"], each["about"]): each for each in read_counts(folder)}

    def add(self, kind: str, asker: str, now_s: float, about: Record) -> None:
        """Count a request, and flush the counts to disk. Raises `StorageFailed`."""
        with self._lock:
            same = [each for each in self._counts.values() if each["kind"] == kind]
            if _key(kind, asker, about) not in self._counts and len(same) >= MOST[kind]:
                known = asker in self._askers or any(each["asker"] == asker for each in same)
                asker, about = asker if known else OTHERS, {}
            key, time = _key(kind, asker, about), iso_time(now_s)
            entry: Record = dict(self._counts.get(key, {}), kind=kind, asker=asker, about=about, time=time)
            entry.setdefault("first", time)
            counts = self._counts | {key: entry | {"count": entry.get("count", 0) + 1}}
            try:
                path = self._folder / COUNTS
                replace_file(path, json.dumps(list(counts.values())).encode(), temporary=f"{path}.new")
                sync_path(self._folder)
            except OSError as error:
                raise StorageFailed(
                    "the owner cannot write to its folder, and gave no answer. Tell the owner"
                ) from error
            self._counts = counts


def _key(kind: str, asker: str, about: Record) -> tuple[object, ...]:
    return kind, asker, *sorted(about.items())


def read_counts(folder: str | os.PathLike[str]) -> list[Record]:
    """Return the counts of a folder, which may be in use. Raises `ConfigurationError`."""
    file = Path(folder, COUNTS)
    try:
        counts: list[Record] = list(json.loads(file.read_bytes()))
        if all(isinstance(each[name], kind) for each in counts for name, kind in _FIELDS.items()):
            return counts
    except FileNotFoundError:
        return []
    except OSError as error:
        raise ConfigurationError(f"cannot read {file}: {error.strerror}. Correct its permissions") from None
    except ValueError, TypeError, KeyError:
        pass
    raise ConfigurationError(
        f"{file} is damaged. Restore or delete it. It counts repeats and refusals, and does not affect the budget"
    )

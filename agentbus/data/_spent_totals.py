"""The totals that an owner has spent, which are stored both in its folder and on the broker.

Either copy can fall behind. A folder may be restored from a backup, and a broker may lose its storage. The larger total
therefore counts. The broker's copy is a JSON object under the key ``NAME.spent``, beside the owner's lease. With
identities, only a node that is enrolled for the owner's name may write this key.

Each write is a compare-and-set that stores the maximum of both copies. It can therefore be repeated after an unknown
outcome, and its success proves that the read before it was not stale.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

from ..agents._handler_context import Context
from ..storage import Bucket
from ._owner_folder import OwnerFolder, Record
from ._terms import epsilon_text

EPSILON = "millionths"
"""The account of a table's privacy budget, which all askers share."""
_ENTRIES = "entries."


def entries_account(asker: str) -> str:
    """Return the account of the entries that an asker has tested against a list."""
    return _ENTRIES + asker


class SpentTotals:
    """The spent amount of each account. `charge` runs in a thread, and `synchronize` runs in the event loop.

    Args:
        folder: The owner's open folder.
        records: The records in the folder.
        bucket: The bucket for the broker's copy, or None if the broker has no storage.
    """

    def __init__(self, folder: OwnerFolder, records: Iterable[Record], bucket: Bucket | None) -> None:
        self._folder = folder
        self._bucket = bucket
        self._in_folder = Counter[str]()
        for record in records:
            self._in_folder.update(_cost(record))
        self._synchronized = self._in_folder.copy()  # the least that the broker should have

    def spent(self, account: str) -> int:
        """Return the larger of the account's two totals."""
        return max(self._in_folder[account], self._synchronized[account])

    def charge(self, kind: str, asker: str, now_s: float, **fields: object) -> None:
        """Record an answer in the folder, whose lock the caller must hold. Raises `StorageFailed`."""
        # The folder catches up only now, so that a start under a wrong name leaves the folder unchanged.
        lost = [_lost_record(*each) for each in (self._synchronized - self._in_folder).items()]
        answer: Record = {"kind": kind, "asker": asker, **fields}
        for record in (*lost, answer):
            self._folder.append(now_s=now_s, **record)
            self._in_folder = self._in_folder + _cost(record)  # a new object, because the event loop may be reading

    async def synchronize(self, ctx: Context) -> None:
        """Store the larger totals on the broker, and log each unexpected difference. Raises `AgentBusError`."""
        if self._bucket is None:
            return
        expected, own = self._synchronized, self._synchronized | self._in_folder
        found = Counter[str]()

        def merge(value: bytes | None) -> bytes:
            nonlocal found
            found = _decode(value)
            return json.dumps(own | found).encode()

        await self._bucket.modify(f"{ctx.me}.spent", merge)
        self._synchronized = self._synchronized | own | found
        for account in found - own:
            ctx.log.warning(
                "the spent totals differ, and the broker's larger total applies. The folder is an older copy, or this "
                "name has served other data. Use the latest folder if you have it, or give other data another name",
                **self._difference(account, found[account]),
            )
        for account in expected - found:
            ctx.log.warning(
                "the spent totals differ, and the broker's smaller total was raised. This is expected after a "
                "crash, and on a new or restored broker",
                **self._difference(account, found[account]),
            )

    def _difference(self, account: str, on_broker: int) -> Record:
        in_folder = self._in_folder[account]
        if account == EPSILON:
            return {"epsilon_in_folder": epsilon_text(in_folder), "epsilon_on_broker": epsilon_text(on_broker)}
        return {"asker": account.removeprefix(_ENTRIES), "entries_in_folder": in_folder, "entries_on_broker": on_broker}


def _cost(record: Record) -> Counter[str]:
    if record["kind"] == "statistic":
        return Counter({EPSILON: record["millionths"]})
    return Counter({entries_account(record["asker"]): record["entries"]} if record["kind"] == "overlap" else {})


def _lost_record(account: str, amount: int) -> Record:
    """Return a record for answers that the folder lacks. It has the kind of those answers, so `_cost` counts it."""
    if account == EPSILON:
        unknown: Record = {"asker": "", "question": "", "terms": "", "answer": []}
        return {"kind": "statistic", **unknown, "millionths": amount, "lost": True}
    return {"kind": "overlap", "asker": account.removeprefix(_ENTRIES), "entries": amount, "lost": True}


def _decode(value: bytes | None) -> Counter[str]:
    """Read the broker's copy. A damaged value counts as a missing one, and is replaced from the folder."""
    with suppress(ValueError, AttributeError, RecursionError):
        return Counter(
            {
                account: amount
                for account, amount in json.loads(value or b"{}").items()
                if type(amount) is int and amount > 0 and (account == EPSILON or account.startswith(_ENTRIES))
            }
        )
    return Counter()

"""Private set intersection by Diffie-Hellman, and `overlap`, which is the asker's side.

Both sides hash their entries to points of Ed25519, and draw a new secret for each question. The asker sends its points
multiplied by its secret. The owner multiplies them by its own secret too, and adds its own points, multiplied by its
secret and sorted. The asker multiplies those by its secret. A common entry then gives the same point in both lists.
If the asker's list is the shorter one, the asker divides its own points by its secret instead, which is less work.

Reference: Huberman, Franklin and Hogg, "Enhancing Privacy and Trust in Electronic Communities", 1999.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import cache
from importlib import import_module
from typing import Any

from .._lowlevel import Speaker, logger_of
from .._support._validation import listed, shown, text
from ..errors import BudgetExceeded, ConfigurationError, Refused, SchemaMismatch
from ._ask import check_unique
from ._codec import AskOverlap, DataOffer, DescribeData, OverlapPoints
from ._csv_file import MARKERS
from ._private_table import comparable, entry_warnings

POINT = 32
MAX_ENTRIES = 1_000_000
"""The most entries of one list. The points of both lists then fit into one large message."""
_BATCH = 1000
"""Points per call in a thread. A cancelled question stops after the current batch."""
_DOMAIN = b"agentbus overlap v1\0"


@cache
def sodium() -> Any:
    """Import PyNaCl. Raises `ConfigurationError` if the extra is missing."""
    try:
        return import_module("nacl.bindings")
    except ModuleNotFoundError:
        raise ConfigurationError('PyNaCl is not installed. Run pip install "agentbus-network[security]"') from None


def point_of(entry: str) -> bytes:
    """Hash an entry to a point."""
    digest = hashlib.sha256(_DOMAIN + entry.encode(errors="surrogatepass")).digest()
    return sodium().crypto_core_ed25519_from_uniform(digest)


class Blinder:
    """One side's secret for one question.

    Args:
        work: Runs a function with its arguments in a thread.
    """

    def __init__(self, work: Callable[..., Awaitable[Any]]) -> None:
        self._sodium = sodium()
        self._secret: bytes = self._sodium.crypto_core_ed25519_scalar_reduce(os.urandom(64))
        self._work = work

    async def entries(self, entries: Sequence[str]) -> list[bytes]:
        """Hash entries to points, and multiply the points by the secret."""
        return await self._in_batches(self._entry, entries)

    async def points(self, joined: bytes) -> list[bytes]:
        """Multiply the other side's points by the secret. Raises `SchemaMismatch`."""
        return await self._in_batches(self._point, split(joined))

    def invert(self) -> None:
        """Replace the secret by its inverse, so that `points` undoes the earlier multiplications."""
        self._secret = self._sodium.crypto_core_ed25519_scalar_invert(self._secret)

    async def _in_batches(self, function: Callable[[Any], bytes], items: Sequence[object]) -> list[bytes]:
        done: list[bytes] = []
        for start in range(0, len(items), _BATCH):
            done += await self._work(list, map(function, items[start : start + _BATCH]))
        return done

    def _entry(self, entry: str) -> bytes:
        return self._point(point_of(entry))

    def _point(self, point: bytes) -> bytes:
        try:  # libsodium rejects points outside the prime-order subgroup
            return self._sodium.crypto_scalarmult_ed25519_noclamp(self._secret, point)
        except RuntimeError, TypeError:
            raise SchemaMismatch("the message contains bytes that are not a point of Ed25519") from None


def split(joined: bytes) -> list[bytes]:
    return [joined[start : start + POINT] for start in range(0, len(joined), POINT)]


def distinct(entries: Iterable[str]) -> dict[str, str]:
    """Map the comparable form of each entry to its first spelling. Raises `ConfigurationError`."""
    found: dict[str, str] = {}
    for entry in entries:
        found.setdefault(comparable(entry), entry)
    found.pop("", None)
    if len(found) > MAX_ENTRIES:
        raise ConfigurationError(f"the list has {len(found):,} entries. Divide it into lists of {MAX_ENTRIES:,}")
    return found


def check_allowance(entries: int, left: int, owner: str) -> None:
    """Raise `BudgetExceeded` if an asker wants to test more entries than it has left."""
    if entries > left:
        raise BudgetExceeded(
            f"the list has {entries:,} entries, but this asker has {left:,} left to test at {owner}. Send fewer "
            "entries, or ask the owner to raise `most`"
        )


async def overlap(node: Speaker, entries: Iterable[str], *, to: str, timeout_s: float = 3600.0) -> set[str]:
    """Return the `entries` that are also in a `ListOwner`'s list. The owner learns only how many entries you tested.

    Spaces, letter case, duplicates and empty entries are ignored. Every call counts against the owner's `most`, even a
    repeated call.

    The result is exact if the owner follows the protocol, but a dishonest owner can make it wrong. You also learn the
    length of the owner's list. Words such as `NULL` in `entries` are sent, with a warning. Lists that exceed the
    broker's message size travel through the content store. If the owner's reply is lost, the entries still count, and
    the call may wait until its timeout, so lower `timeout_s` for a short list.

    Args:
        entries: At most a million strings.

    Returns:
        The common entries, spelled as they first appear in `entries`.

    Raises:
        Refused: The owner does not allow this asker.
        BudgetExceeded: The asker would test more entries than the owner allows. The message says how many are left.
        ConfigurationError: An argument is invalid, two owners have this name, or the extra ``security`` is not
            installed.
    """
    given = None if isinstance(entries, str | bytes) else listed(entries)
    if given is None:
        raise ConfigurationError(f"entries={shown(entries)} is invalid. Pass a list of strings")
    ours = await asyncio.to_thread(distinct, (text("entry", entry) for entry in given))
    blinder = Blinder(asyncio.to_thread)
    warnings = entry_warnings(ours)
    if marked := len(MARKERS & ours.keys()):  # They are sent, because the owner may have NA as a real entry.
        warnings.append(f"{marked} of the entries are words such as NULL, which owners ignore. Remove them")
    for warning in warnings:
        logger_of(node).warning(warning)
    began_s = asyncio.get_running_loop().time()
    offer = await node.request(DescribeData(entries=len(ours)), DataOffer, to=text("to", to), timeout_s=timeout_s)
    if offer.kind != "list":
        raise Refused(f"{to} has a {offer.kind}, not a list. agentbus data ls shows the owners")
    if not offer.budget:
        raise Refused(f"this node is not among the askers of {to}. Use a name that this owner has allowed")
    check_allowance(len(ours), offer.left, to)
    if not ours:
        return set()
    await check_unique(node, [to], began_s)
    request = AskOverlap(points=b"".join(await blinder.entries(list(ours))))
    reply = await node.request(request, OverlapPoints, to=to, timeout_s=timeout_s)
    if len(reply.asked) != len(ours) * POINT:
        raise SchemaMismatch(f"the answer of {to} does not fit the question")
    if len(reply.asked) < len(reply.owned):
        blinder.invert()
        asked, owned = await blinder.points(reply.asked), set(split(reply.owned))
    else:
        asked, owned = split(reply.asked), set(await blinder.points(reply.owned))
    return {entry for entry, point in zip(ours.values(), asked, strict=True) if point in owned}

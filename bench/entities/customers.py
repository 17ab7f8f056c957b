"""Sends orders, payments and requests to the shop, and collects the evidence for the audit, in real or virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random

from agentbus import AgentBusError, Node
from agentbus.security._signed_frame_format import parsed
from agentbus.transport import StoredMessage
from agentbus.wire.v1.frame_pb2 import Frame

from ..failover.figure import Figure
from ..failover.fleet import PATIENCE_S, RunFailed
from .audit import Receipts, audit, expected_outcomes, stored_outcomes
from .shop import ACCOUNTS, PAY_WITHIN_S, Account, Lookup, Order, Outcome, Paid, Placed, Tip

_POLL_S = 2.0
_SIGNED = b"\x00\x02"
_TYPES = {f"bench.entities.{kind.__name__}": kind for kind in (Placed, Paid, Outcome)}


async def insist[T](call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call until it succeeds. Raises `RunFailed`."""
    now = asyncio.get_running_loop().time
    deadline_s = now() + 3 * PATIENCE_S
    while True:
        try:
            return await call()
        except AgentBusError as error:
            if now() > deadline_s:
                raise RunFailed(f"a call still fails after {3 * PATIENCE_S:g} s: {error}") from error
        await asyncio.sleep(0.1)


def decode_frame(body: bytes) -> Frame:
    """Decode a plain or signed frame, without verifying it."""
    rest = body[2:]
    return Frame.FromString(rest[parsed(rest)[1] :] if body.startswith(_SIGNED) else rest)


class Customers:
    """All customers of one run."""

    def __init__(self, node: Node, rng: Random, *, realm: str = "default") -> None:
        self._node, self._rng, self._realm = node, rng, realm
        self._receipts = Receipts()
        self._log: list[tuple[float, Placed | Paid | Outcome]] = []
        self._signed_inputs: set[bytes] = set()

    async def buy(self, order: int) -> None:
        """Of five customers, one never pays, one pays at once, one tips, and two pay before or after the deadline."""
        started_s, habit = asyncio.get_running_loop().time(), order % 5
        await self._publish(Placed(order=order, cents=self._rng.randint(1, 9999)))
        self._receipts.placed.add(order)
        if habit == 0:
            await self._request(self._read(order, open_until_s=started_s + PAY_WITHIN_S))
            return
        if habit == 2:
            await self._request(self._tip(order))
        elif habit > 2:
            await asyncio.sleep(self._rng.uniform(0, 1.5 * PAY_WITHIN_S))
        await self._publish(Paid(order=order))
        self._receipts.paid.add(order)

    async def audit(self, restart: Callable[[], Awaitable[None]]) -> list[Figure]:
        """Wait for the last outcomes, and restart the shop, so that the audit sees only what was stored."""
        realm = self._realm
        reader = await self._node.transport.follow(f"agentbus_{realm}_log", [f"{realm}.log.>"], self._record, after=0)
        await self._settle()
        await restart()
        await asyncio.sleep(PAY_WITHIN_S + 1)  # A reminder that was wrongly kept or repeated runs by now.
        keys = sorted({order % ACCOUNTS for order in self._receipts.placed})
        ask = partial(self._node.request, to="accounts")
        accounts = {str(key): await insist(partial(ask, Lookup(key=key), Account)) for key in keys}
        reader.stop()
        return audit(self._log, self._receipts, accounts)

    async def _publish(self, event: Placed | Paid) -> None:
        """A retry can store the event twice. The audit allows for that, because it reads the log."""
        await insist(partial(self._node.publish, event, durable=True))

    async def _request(self, call: Awaitable[None]) -> None:
        try:
            await call
        except AgentBusError:
            self._receipts.unanswered += 1

    async def _read(self, order: int, open_until_s: float) -> None:
        state = await self._node.request(Lookup(key=order), Order, to="orders")
        if asyncio.get_running_loop().time() < open_until_s:
            self._receipts.reads.append(state.cents)

    async def _tip(self, order: int) -> None:
        await self._node.request(Tip(order=order), Tip, to="accounts")
        self._receipts.tipped.add(order)

    async def _settle(self) -> None:
        """Wait until all outcomes are stored, or until the log stops growing. The audit reports what is missing."""
        idle_s = 0.0
        while idle_s < PATIENCE_S:
            length = len(self._log)
            await asyncio.sleep(_POLL_S)
            idle_s = idle_s + _POLL_S if length == len(self._log) else 0.0
            expected, stored = Counter(expected_outcomes(self._log)), stored_outcomes(self._log)
            if (idle_s and not expected - stored) or stored.total() > 2 * expected.total():
                return

    def _record(self, stored: StoredMessage) -> None:
        """Decode a stored frame directly, because a subscriber's replay protection could hide a repeated outcome.

        After a kill of the broker, a customer's node can send a frame again when the duplicate window has passed.
        If that frame is signed, the entity must refuse the copy, so the model does not get it either.
        """
        frame = decode_frame(stored.body)
        if stored.body.startswith(_SIGNED) and _TYPES[frame.type] is not Outcome:
            if stored.body in self._signed_inputs:
                return
            self._signed_inputs.add(stored.body)
        self._log += [(stored.time_s, _TYPES[frame.type].FromString(payload)) for payload in frame.payloads]

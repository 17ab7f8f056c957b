"""Subcontracting: a winner that is busy tries to have its job done by another agent, for less than it would cost itself
now. `agentbus.agents._bidding_policies` has the formula for the payment.

Jobs are offered one after the other. The next one is offered when bidding for the last has closed, so that the agent
that has taken one bids with its new cost. A job is offered again once, not a third time.

Invariants: at most `WAITING` jobs wait to be offered, and the agent does the others itself. Each job is kept, passed on
or answered with an error, whatever happens. The first buyer pays no more than its award said.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, Self

from google.protobuf.message import Message

from ..agents._behavior_specs import PolicySpec
from ..agents._bidding_policies import Decision
from ..agents._host_protocols import AgentView
from ..bidding._award_rules import lowest_bid
from ..bidding._buyer import Delegation
from ..bidding._codec import subcontracted
from ..bidding._contract_net import Terms, invalid
from ..bidding._contracts import ActiveContract, Deal
from ..bidding._decision_history import JobKey, job_id
from ..bidding._job_records import WINDOW_S, JobRecords
from ..errors import AgentBusError, DeadlineExceeded, Refused, SchemaMismatch
from ..messaging._inbound_message import Inbound
from ._behavior_worker import answer

WAITING = 1024
"""Jobs that may wait to be offered again."""


class WonJob(NamedTuple):
    """A job that this agent has won.

    Attributes:
        key: identifies the job.
        order: the job as a message for the mailbox.
        engagement: the state of its contract.
        cost: the cost at the time of the bid, with the jobs that were still to be done.
        weight: of the bid.
        until_s: the time of the event loop at which the buyer stops waiting.
    """

    key: JobKey
    order: Inbound
    engagement: ActiveContract
    cost: float
    weight: float
    until_s: float


class Subcontractor:
    """The jobs of one behavior that are offered again.

    Args:
        host: the agent's side.
        spec: the behavior.
        decide: the agent's present decision about a job.
        keep: does the job here.
    """

    __slots__ = ("_decide", "_host", "_keep", "_spec", "_turn", "tasks")

    def __init__(
        self,
        host: AgentView,
        spec: PolicySpec,
        decide: Callable[[bytes, Terms], Decision],
        keep: Callable[[WonJob], None],
    ) -> None:
        self._host = host
        self._spec = spec
        self._decide = decide
        self._keep = keep
        self._turn = asyncio.Lock()
        self.tasks: set[asyncio.Task[None]] = set()

    def take(self, won: WonJob) -> None:
        """Keeps the job, passes it on or refuses it, as it comes now."""
        if len(self.tasks) >= WAITING:
            self._keep(won)
            return
        task = self._host.port.bus.loop.create_task(self._run(won), name=f"{self._spec.name}: offered once more")
        self.tasks.add(task)
        task.add_done_callback(partial(self._over, won))

    def _over(self, won: WonJob, task: asyncio.Task[None]) -> None:
        self.tasks.discard(task)
        engagement = won.engagement
        if task.cancelled() and not (engagement.cancelled or engagement.ended):
            engagement.stop = None  # its agent is restarted, and does it then, or has gone, and the mailbox refuses it
            self._keep(won)

    async def _run(self, won: WonJob) -> None:
        host, engagement = self._host, won.engagement
        task = asyncio.current_task()
        assert task is not None

        def stop() -> None:
            task.cancel()

        if not engagement.begin(stop, late=False):
            return  # its caller has gone
        try:
            deal = await self._offered(won)
        except asyncio.CancelledError:
            if engagement.cancelled:  # by the buyer, which waits no longer
                engagement.end()
            raise
        except AgentBusError as error:
            engagement.end()
            answer(host, won.order, 0, error)
            return
        engagement.stop = None
        if deal is not None:
            engagement.end()
            self._pass_on(won, *deal)
        elif not engagement.cancelled:
            self._keep(won)

    async def _offered(self, won: WonJob) -> tuple[Deal[Message], float] | None:
        """Offers the job. Returns the deal and the cost that the job would have had here; None if it is to be done
        here. Raises `Refused` if neither this agent nor another can do it."""
        host, contract = self._host, won.engagement.contract
        payload = won.order.frame.payloads[0]
        async with _ReleasableLock(self._turn) as turn:
            # Step 1: what would the job cost here now? Others have been won since the bid.
            now = self._decide(payload, contract.terms)
            if now.cost is None or invalid("the cost", now.cost):
                raise now.refusal or Refused("it can't do this job any more")
            if contract.terms.again and contract.terms.value is not None and now.cost > contract.terms.value:
                raise Refused(f"it has become busy: the job would cost it {now.cost:g}, more than it is worth")
            if contract.terms.again or now.cost <= won.cost:
                return None
            left_s = won.until_s - host.port.bus.loop.time()
            if left_s <= 0:
                return None
            # Step 2: offer it to others, for less than that.
            frame = won.order.frame
            worth = min(now.cost, contract.payment) if won.weight else now.cost  # one owner: money does not count
            offer = Delegation(
                host.port,
                self._spec.type.FromString(payload),
                self._spec.reply,
                lowest_bid(),
                Terms(value=worth, team=contract.terms.team, again=True),
                host.peers,
                host.log,
                window_s=min(WINDOW_S, left_s / 2),
                deadline_s=left_s,
                patience_s=None,
                cause=(frame.hops + 1, won.order.caused(0)),
            )
            try:
                return await offer.run(closed=turn.release), now.cost
            except DeadlineExceeded:  # the first buyer has the same deadline, so it is too late to do it here
                raise
            except AgentBusError as error:
                self._note(won, "not passed on", value=now.cost, offered_as=job_id(offer.key), reason=error)
                return None

    def _pass_on(self, won: WonJob, deal: Deal[Message], cost: float) -> None:
        host, contract = self._host, won.engagement.contract
        (winner,) = deal.winners
        saved = cost - winner.payment
        payment = min(contract.payment, max(winner.payment, contract.payment - (1 - won.weight) * saved))
        self._note(won, "passed on", to=winner.agent, offered_as=deal.job, saved=saved, payment=payment)
        try:
            answer(host, won.order, 0, subcontracted(winner.result, payment, winner.agent))
        except SchemaMismatch as error:
            answer(host, won.order, 0, error)

    def _note(self, won: WonJob, what: str, **facts: object) -> None:
        host = self._host
        names, values = ("behavior", *facts), (self._spec.name, *facts.values())
        host.port.bus.shared(JobRecords).decisions.note(host.log, won.key, host.name, what, names, values)


class _ReleasableLock:
    """Holds a lock until it is let go, within the block or at its end."""

    __slots__ = ("_held", "_lock")

    def __init__(self, lock: asyncio.Lock) -> None:
        self._lock = lock
        self._held = False

    async def __aenter__(self) -> Self:
        self._held = await self._lock.acquire()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        if self._held:
            self._held = False
            self._lock.release()

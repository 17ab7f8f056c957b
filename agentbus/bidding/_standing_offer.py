"""A negotiation in which the job stays on offer until it starts. No I/O.

`Negotiation` has one call for proposals, and its awards are final. This subclass adds four rules:

* A winner can return a job that it has not started. The award is then void, and the job goes to the agent that the
  buyer has chosen for the move, or else to a new call for proposals.
* A winner that has become blocked or more expensive can refer the job once to a bidder that asks for less.
* The buyer also calls for bids again while bidders are unresponsive or busy, and after its last candidate has left.
* A lost connection looks like a crash, so a job does not fail at once after a winner has vanished. It waits for that
  winner or for a new bidder. After `MAX_DEATHS` workers have died while running it, it waits only for those workers.

Under `second_price()`, a price must not depend on the winner's own bid, and sharing must not raise the bill of equal
workers. Only one price satisfies both conditions, which is the lowest bid of the other agents. An agent that works for
a profit and asks for more therefore gets only the jobs that their holder cannot do in time.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from types import MappingProxyType

from .._support._failure_classification import FATAL, REMOTE_REFUSAL
from ..errors import AgentBusError, AllFailed, Busy, Refused
from ._award_rules import Bid, ranks_by_price
from ._contract_net import Accept, CallAgain, Candidate, Effect
from ._terms import invalid
from ._weighted_negotiation import WeightedNegotiation

SILENT_BIDDERS_S = 10.0
"""Seconds for which a job without a bid waits for silent bidders."""
MAX_DEATHS = 3
"""The number of workers that may die while they run one job."""
ABSENCE_S = 300.0
"""Seconds for which a job waits for a vanished winner to come back, but at most half of its remaining time."""
LONGEST_PAUSE_S = 5.0
"""The pauses between the calls for bids grow up to this length during that wait, because each call carries the job."""
LAST_MOMENT_S = 0.06
LAST_MOMENT = 0.12
"""A winner that fails with `Busy` is not replaced if the remaining time is below both `LAST_MOMENT_S` and this fraction
of the job's total time. A handler that waits for a slot of `Context.work` gives up within that remaining time."""
TOO_MANY_DEATHS = (
    f"{MAX_DEATHS} workers have died while running this job, so it is not offered again. "
    "Check their logs for a crash, a lack of memory or a lasting loss of their connections."
)


@dataclass(frozen=True, slots=True)
class Move(Accept):
    """Award the job to an agent at the price of its quote."""


class StandingOffer(WeightedNegotiation):
    """The buyer's state machine for a job that can move.

    Most jobs start at once, so the attributes have class defaults, and the collections are replaced when they change.

    Attributes:
        waited: Whether the job was held back, or has waited at a winner. Such a job keeps waiting if all bidders are
            busy.
        waits_s: For each busy bidder, the estimated time until it could start the job.
        deaths: The number of workers that have died while running the job.
        absent: Those of these workers that may only have lost their connections.
        awaits_absent: Whether the job has too many deaths for another award, and waits for an absent worker.
        unresponsive: The number of winners that may have died while running the job.
        former_holders: The agents that have returned the job.
        referred: The bidders that have made or received a referral. They may not make another one.
        worker_left_s: See `JobQueue`. The buyer sets it for a job that has waited.
        incomplete_until_s: See `KnownBidders`. The buyer sets it when it sends the first call.
        bidders_have_work: Whether other jobs of the node had winners during the current call. The buyer sets it.
    """

    waited = False
    waits_s: dict[str, float] | None = None
    worker_left_s = -inf
    incomplete_until_s = -inf
    bidders_have_work = False
    deaths = 0
    absent: frozenset[str] = frozenset()
    awaits_absent = False
    unresponsive = 0
    former_holders: frozenset[str] = frozenset()
    referred: frozenset[str] = frozenset()
    _trusted: Mapping[str, bool] = MappingProxyType({})
    _vanished: frozenset[str] = frozenset()  # the winners that are gone without a report, even if they were not running
    _left_s = -inf  # the time at which the last winner left
    _winner_has_left = False
    _silent_since_s: float | None = None
    _repeat_s = 0.0
    _reopened_s = -inf

    @property
    def ends_s(self) -> float:
        """The job's deadline."""
        return self._ends_s

    @property
    def candidates(self) -> Sequence[Candidate]:
        """The bids that can replace a winner, best first."""
        return self._next

    @property
    def is_between_calls(self) -> bool:
        """Whether the job only waits for the time of its next call."""
        return self.phase == "bidding" and self._winner_has_left

    # -- calling again ---------------------------------------------------------------------------------------------

    def open(self, expected: Collection[str], now: float) -> None:
        """Start a new bid window, and forget the earlier answers."""
        self.phase = "bidding"
        self.waited = True
        self.answered = set()
        self.bidders_have_work = False
        self.refusals = {}
        self._bids = {}
        self._next = []
        self.waits_s = None
        self._awaited = set(expected)
        self._closes_s = min(now + self.window_s, (now + self._ends_s) / 2)
        self._latest_close_s = (now + self._ends_s) / 2
        self._silent_since_s = None
        self._winner_has_left = False
        self._reopened_s = now

    def disconnected(self, now: float) -> None:
        """Record that the buyer cannot receive bids, so that this time does not count as silence."""
        self._silent_since_s = now
        self._repeat_s = now

    @property
    def _absence_ends_s(self) -> float:
        return min(self._left_s + ABSENCE_S, (self._left_s + self._ends_s) / 2)

    def _expects_successor(self, now: float) -> bool:
        if self._vanished and now < self._absence_ends_s:
            return True
        return now < min(self.worker_left_s + SILENT_BIDDERS_S, (self.worker_left_s + self._ends_s) / 2)

    def await_successor(self, now: float) -> bool:
        """Return whether a call without subscribers will be repeated, because a worker may be restarting."""
        if self.phase != "bidding" or not self._expects_successor(now):
            return False
        self._winner_has_left = True
        return True

    def _call_again(self, now: float) -> list[Effect]:
        """Ask for new bids, but at most once in a bid window."""
        pause_s = min((self._reopened_s - self._left_s) / 4, LONGEST_PAUSE_S) if self._vanished else 0.0
        due_s = self._reopened_s + max(self.window_s, pause_s)
        if now >= due_s:
            return [CallAgain()]
        self.phase = "bidding"
        self._closes_s = min(self._ends_s, due_s)
        self._bids = {}
        self._awaited = set[str]()
        self._winner_has_left = True
        return []

    def _close(self, now: float) -> list[Effect]:
        if not self.awaits_absent:
            return super()._close(now)
        self.awaits_absent = False
        return [CallAgain()] if self.deaths < MAX_DEATHS else self._fail_permanently(TOO_MANY_DEATHS)

    def _too_few(self, count: int, now: float) -> list[Effect]:
        busy = self.waited and any(isinstance(why, Busy | Refused) and why.retryable for why in self.refusals.values())
        if (self.failures or self.former_holders) and now < self._closes_s:
            return []  # The buyer may not know the winner's successor yet.
        if busy or self._winner_has_left or self._expects_successor(now):
            return self._call_again(now) if now < self._ends_s else self._late("all bidders were busy")
        if not self._awaited and now < min(self.incomplete_until_s, self._closes_s):
            self._closes_s = min(self.incomplete_until_s, self._closes_s)
            return []
        if self._awaited or not self.answered:
            if self._silent_since_s is None:
                self._silent_since_s = now
                self._repeat_s = now
            until_s = min(self._silent_since_s + SILENT_BIDDERS_S, self._latest_close_s)
            if now < until_s:
                self._closes_s = min(now + self.window_s, until_s)
                if now < self._repeat_s:
                    return []
                self._repeat_s = now + max(self.window_s, now - self._silent_since_s)
                return [CallAgain(keep_answers=True)]
            if self.waited and self.bidders_have_work and not self.answered and now + self.window_s < self._ends_s:
                return self._call_again(now)
        return self._all_failed() if self.failures else super()._too_few(count, now)

    def _bidding_time_s(self, now: float) -> float:
        return self.window_s + (0.0 if self._silent_since_s is None else now - self._silent_since_s)

    def _nobody(self, hint: str) -> list[Effect]:
        if not (self.failures or self.former_holders):
            return super()._nobody(hint)
        if self.phase != "bidding":
            return []
        for holder in sorted(self.former_holders):
            self.failures.setdefault(holder, Busy("it stopped before starting the job"))
        return self._all_failed()

    def _ranking(self) -> tuple[list[Candidate], Mapping[str, AgentBusError]]:
        if waits_s := self.waits_s:  # The earlier of two equal bids wins.
            self._bids = dict(sorted(self._bids.items(), key=lambda each: waits_s.get(each[0], 0.0)))
        return super()._ranking()

    # -- winners that leave ----------------------------------------------------------------------------------------

    def left(self, now: float, *, died_running: bool, vanished: str = "") -> None:
        """Record that a winner is gone, before its failure is handled. Another agent may have taken its place.

        Args:
            vanished: The winner, if it has not reported its own end.
        """
        self._winner_has_left = True
        self._left_s = now
        self.deaths += died_running
        if vanished:
            self._vanished |= {vanished}
            if died_running:
                self.absent |= {vanished}

    def forgive(self, worker: str, now: float) -> None:
        """Stop counting a worker as dead, because it has only lost its connection."""
        if worker in self.absent:
            self.absent -= {worker}
            self.deaths -= 1
            if self.awaits_absent:
                self._closes_s = now

    def readmit(self, winner: str, now: float) -> None:
        """Void the award of a failed winner that has come back, so that it can win the job again."""
        self.forgive(winner, now)
        self._vanished -= {winner}
        del self._accepted[winner]
        self._dead.pop(winner, None)
        self.failures.pop(winner, None)
        self.former_holders |= {winner}
        self._winner_has_left = not self.awaits_absent

    def reinstate(self, winner: str, now: float) -> bool:
        """Undo the failure of a winner that has come back. Return False if the job has ended.

        If another bidder has the job by now, both continue, as they do after a winner was only slow.
        """
        if self.phase == "ended" or winner not in self.failures:
            return False
        self._dead.pop(winner, None)
        self.forgive(winner, now)
        self._vanished -= {winner}
        if self.phase == "doing":
            self._until[winner] = self._ends_s
            return True
        del self.failures[winner]
        self._until[winner] = self._patient_until(now)
        self.answered.add(winner)
        self._awaited.discard(winner)
        if self._vacancies() <= 0:
            self.phase = "doing"
            self._winner_has_left = False
            self.awaits_absent = False
        return True

    def avoid(self, suspects: Mapping[str, int]) -> None:
        """Prefer the workers with the fewest interrupted jobs, so that these jobs do not all get the blame."""
        self._next.sort(key=lambda candidate: (candidate[0] in self._ranked_last, suspects.get(candidate[0], 0)))

    def _failed(self, bidder: str, why: AgentBusError, now: float) -> list[Effect]:
        if self.deaths < MAX_DEATHS and not hasattr(why, FATAL):
            if self._next and isinstance(why, Busy) and self._is_last_moment(now):
                return self._failed_at_last_moment(bidder, why)
            return super()._failed(bidder, why, now)
        self.failures[bidder] = why
        if hasattr(why, FATAL):
            text = f"the job will not be offered again. Its winner {self._name(bidder)!r} reported: {why}"
            return self._fail_permanently(text, why)
        if not self.absent:
            return self._fail_permanently(TOO_MANY_DEATHS)
        del self._until[bidder]
        if self._vacancies() > 0 and not self.awaits_absent:
            self._await_absent()
        return []

    def _await_absent(self) -> None:
        """Enter a bidding phase without a call, which only `reinstate`, `forgive` or its timeout ends."""
        self.phase = "bidding"
        self.awaits_absent = True
        self._winner_has_left = False
        self._awaited = set[str]()
        self._closes_s = self._absence_ends_s

    def _fail_permanently(self, text: str, why: AgentBusError | None = None) -> list[Effect]:
        error = AllFailed(text, failures=self._by_name(self.failures))
        error.retryable = False
        setattr(error, FATAL, True)
        if isinstance(why, Refused):
            setattr(error, REMOTE_REFUSAL, True)
        return self._end(error)

    def _is_last_moment(self, now: float) -> bool:
        return self._ends_s - now < min(LAST_MOMENT_S, LAST_MOMENT * self._deadline_s)

    def _failed_at_last_moment(self, bidder: str, why: Busy) -> list[Effect]:
        del self._until[bidder]
        self.failures[bidder] = why
        return [] if self._vacancies() <= 0 else self._late(f"{self._name(bidder)!r} had the job, and failed: {why}")

    def _may_add_winner(self) -> bool:
        return self.deaths + self.unresponsive < MAX_DEATHS

    def _exhausted(self, now: float) -> list[Effect]:
        if self.phase == "bidding":
            return []
        return self._call_again(now) if self._winner_has_left else self._all_failed()

    # -- moves -----------------------------------------------------------------------------------------------------

    def may_take(self, worker: str) -> bool:
        """Return whether the job may move to a worker. A reduced standing is applied once for each job."""
        if worker in self._accepted or worker in self._ranked_last or self.phase != "doing":
            return False
        if self.competes is None or worker in self._bids:
            return True
        if worker not in self._trusted:
            self._trusted = {**self._trusted, worker: bool(self.competes(worker))}
        return self._trusted[worker]

    def refusers(self) -> set[str]:
        """Return the agents that have refused the job for another reason than their backlog."""
        return {key for key, why in self.refusals.items() if not why.retryable and key not in self._proposers}

    def has_bid(self, worker: str) -> bool:
        """Return whether a worker has made a bid, and therefore stores the job."""
        return worker in self._proposers

    def quoted(self, worker: str) -> None:
        """Record that a worker stores the job, and needs the rejection."""
        self._proposers[worker] = None

    def bid_of(self, winner: str) -> Bid:
        """Return the bid with which an agent has won the job."""
        return self._accepted[winner].bid

    def accepts(self, worker: str, bid: Bid, *, urgent: bool) -> bool:
        """Return whether the job may move at this bid."""
        if invalid("the bid", bid.bid, self._value) or invalid("the weight", bid.weight, 1.0):
            return False
        if urgent or not (self._rule.second_price and bid.weight):
            return True
        return bid.bid <= min(self._other_bids(worker), default=inf)

    def preferred(self, bids: Mapping[str, Bid]) -> str | None:
        """Return the bidder that the award rule ranks first."""
        return next((bidder for bidder, _, _ in self._by_rule(bids, {})), None)

    def returned(self, holder: str, target: tuple[str, Bid] | None, now: float) -> list[Effect]:
        """Void the award of a winner that has not started the job, and award the job to `target` or call again."""
        if holder not in self._until:
            return []
        if now >= self._ends_s:
            return self._late(f"{self._name(holder)!r} had the job, and could not start it in time")
        chosen = None
        if target is not None and self.may_take(target[0]):
            chosen = (*target, self._price_of(*target))
        del self._until[holder]
        void = self._accepted.pop(holder)
        was_replaced = self.failures.pop(holder, None) is not None
        self.former_holders |= {holder}
        if self.phase == "bidding":
            return []
        if self._vacancies() <= 0:  # A silent winner keeps its seat, but the job of its replacement must still run.
            if was_replaced or self.failures.keys().isdisjoint(self._until) or not self._may_add_winner():
                return []
            if chosen is None:
                return [self._accept(self._next.pop(0), now)] if self._next else []
        if chosen is None:
            return self._call_again(now)
        self._next = [(holder, void.bid, void.price), *(each for each in self._next if each[0] != chosen[0])]
        self.answered.add(chosen[0])
        self.refusals.pop(chosen[0], None)
        accept = self._accept(chosen, now)
        return [Move(accept.ranked, accept.timeout_s)]

    def may_refer(self, winner: str) -> bool:
        """Return whether a winner may answer its award with a referral."""
        return bool(self._next) and winner not in self.referred and ranks_by_price(self._rule)

    def refer(self, winner: str, below: float, now: float) -> list[Effect]:
        """Award the job to the best candidate that bid less than `below` and was not stuck, or else to its winner."""
        if winner not in self._until:
            return []
        if winner in self.failures or winner in self.referred or now >= self._ends_s:
            return self._failed(winner, Busy("it is busy, and did not start the job"), now)
        del self._until[winner]
        void = self._accepted.pop(winner)
        waits_s = self.waits_s or {}
        places = (
            place
            for place, (bidder, bid, _) in enumerate(self._next, start=1)
            if bid.bid < below and bidder not in self._ranked_last and waits_s.get(bidder, 0.0) < inf
        )
        place = next(places, 0)
        self._next.insert(0, (winner, void.bid, void.price))
        bidder, bid, _ = self._next.pop(place)
        self.referred |= {winner, bidder}
        # The candidate's own second price could be the job's whole value, although a cheaper bid is still open.
        price = max(bid.bid, void.price) if self._rule.second_price else bid.bid
        return [self._accept((bidder, bid, price), now)]

    def pass_over(self, winner: str, now: float) -> list[Effect]:
        """Void the award of a winner that has no room for the job now. Try the next candidate, or call again."""
        if not self._next or winner in self.failures or winner not in self._until or now >= self._ends_s:
            return self.returned(winner, None, now)
        del self._until[winner]
        void = self._accepted.pop(winner)
        self.waited = True
        bidder, bid, price = self._next.pop(0)
        if self._rule.second_price:  # The last candidate's own price is the job's whole value.
            price = max(bid.bid, void.price)
        return [self._accept((bidder, bid, price), now)]

    def _other_bids(self, worker: str) -> list[float]:
        bids = [bid.bid for key, bid, _ in self._next if key != worker and key not in self._ranked_last]
        return bids + [self._accepted[winner].bid.bid for winner in self._until]

    def _price_of(self, worker: str, bid: Bid) -> float:
        if not self._rule.second_price:
            return bid.bid
        without_rival = self._value if self._value is not None and bid.weight else bid.bid
        return min((other for other in self._other_bids(worker) if other >= bid.bid), default=without_rival)

"""CBBA, the consensus-based bundle algorithm, with which a team shares tasks without an auctioneer. Pure.

Each agent greedily adds the tasks with the greatest gain to its bundle. It sends its neighbours the winner and bid that
it knows for each task, and merges their messages by Table 1 of the paper: the higher bid wins, and newer information
replaces older. An agent that is outbid drops that task and the tasks that it added later, whose gains depended on it,
and chooses again.

With diminishing gains (a task never gains more in a larger bundle), all agents agree on a conflict-free assignment that
is worth at least half of the optimum. For other gains, each bid is capped at the previous bid in the bundle. The
algorithm then still terminates (Johnson et al. 2010), but without that guarantee.

Messages may be lost and reordered. Each carries its sender's round number instead of the paper's time of reception, so
a late message is recognised without a clock. In each round, every agent sends all that it knows. With a bundle size of
one, this is the consensus-based auction algorithm (CBAA). Bids are trusted.

Source: H.-L. Choi, L. Brunet, J. P. How, Consensus-based decentralized auctions for robust task allocation, IEEE
Transactions on Robotics 25(4), 2009.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from math import inf, isfinite
from typing import NamedTuple

from .._support._validation import count, number
from ..errors import ConfigurationError
from ._model import Tick

MAX_TASKS = 10_000


class Claim(NamedTuple):
    """A task's winner (empty if there is none) and winning bid, as far as one `BundleAgent` knows."""

    winner: str
    bid: float

    def beats(self, other: Claim) -> bool:
        """Return whether this claim beats `other`. Ties go to the alphabetically first name."""
        if not other.winner:
            return self.bid > other.bid
        return self.bid > other.bid or (self.bid == other.bid and self.winner < other.winner)


NOBODY = Claim("", 0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Beliefs:
    """The message that a `BundleAgent` sends to its neighbours in each round.

    Attributes:
        claims: The sender's `BundleAgent.claims`. Unlisted tasks have no winner.
        heard: For each agent, including the sender, the round of its newest information that has reached the sender,
            directly or indirectly.
    """

    sender: str
    claims: Mapping[str, Claim]
    heard: Mapping[str, int]


class Tell(NamedTuple):
    """Effect of a `BundleAgent`: send `beliefs` to the neighbour named `to`."""

    to: str
    beliefs: Beliefs


class BundleAgent:
    """One member of a team that divides tasks among its members without an auctioneer.

    The team uses the consensus-based bundle algorithm (CBBA; Choi, Brunet and How, 2009). An agent's *bundle* is the
    set of tasks that it is winning.

    Call `handle` with a `Tick` at each `next_deadline`, and with all `Beliefs` that you receive. Send each returned
    `Tell`.

    The result is usually close to the optimum, and no task goes to two agents. Half of the optimum is guaranteed if
    taking one task never makes another task more valuable. Bids are trusted, so use the algorithm only within a team.
    There may be at most 10,000 tasks.

    Args:
        name: A name that is unique in the team.
        value: A deterministic function that returns what a tuple of tasks, in execution order, is worth to this agent.
            The agent bids for a task only if the gain is finite and above 0.
        neighbours: The agents with which this agent exchanges messages. These links must connect the whole team.
        capacity: The maximum size of the bundle.
        period_s: The time between rounds.
        rounds: The number of rounds until the bundle is final. A team agrees within
            ``min(tasks, agents * capacity) * diameter`` rounds (section VI of the paper), and usually much sooner. The
            diameter is the largest distance between two agents, in hops. If messages can be lost, multiply this bound
            by the attempts per delivery.
        now: The current time, on the same clock as for `handle`.

    Attributes:
        bundle: The agent's tasks, in the order in which they were added.
        path: The same tasks in execution order.
        round: The number of rounds started.
        changed: The last round in which any entry of `claims` changed.
    """

    # In each round, an agent bids for tasks and sends its neighbours the winning bids that it knows. It inserts a new
    # task at the position that raises `value` most. Bids are floats, because they are only compared and never paid.

    def __init__(
        self,
        name: str,
        tasks: Iterable[str],
        value: Callable[[tuple[str, ...]], float],
        *,
        neighbours: Iterable[str],
        now: float,
        capacity: int = 1,
        period_s: float = 0.1,
        rounds: int = 1_000,
    ) -> None:
        self.name = name
        self.tasks = tuple(dict.fromkeys(tasks))
        capacity, period_s, rounds = count("capacity", capacity), number("period_s", period_s), count("rounds", rounds)
        if not name or capacity < 1 or not 0 < period_s < inf or len(self.tasks) > MAX_TASKS:
            raise ConfigurationError(
                f"agent {name!r}, capacity {capacity}, period_s {period_s}, {len(self.tasks)} tasks: an agent "
                f"needs a name, a capacity of 1 or more, a period above 0 and at most {MAX_TASKS} tasks"
            )
        self.capacity = capacity
        self.period_s = period_s
        self.rounds = rounds
        self.bundle: tuple[str, ...] = ()
        self.path: tuple[str, ...] = ()
        self.round = 0
        self.changed = 0
        self._value = value
        self._neighbours = tuple(neighbours)
        self._claims = dict.fromkeys(self.tasks, NOBODY)
        self._newest_rounds: dict[str, int] = {}
        self._bids: list[float] = []
        self._first: dict[str, float] = {}
        self._due_s = now

    def handle(self, event: Beliefs | Tick, now: float) -> list[Tell]:
        """Handle a neighbour's message, or start the round that is due."""
        match event:
            case Beliefs():
                self._hear(event)
                return []
            case Tick():
                if self.done or now < self._due_s:
                    return []
                self._due_s = now + self.period_s
                self.round += 1
                self._release()
                self._build()
                return self._tell()

    @property
    def done(self) -> bool:
        """Whether the agent has run all its rounds."""
        return self.round >= self.rounds

    @property
    def claims(self) -> Mapping[str, Claim]:
        """The winner of each task, as far as this agent knows."""
        return dict(self._claims)

    def settled(self, rounds: int) -> bool:
        """Return whether `claims` has been unchanged for `rounds` rounds.

        The bundle is then final if `rounds` exceeds the team's diameter plus the delay from lost messages.
        """
        return self.round - self.changed >= rounds

    def next_deadline(self) -> float | None:
        """The time of the next round; None after the last one."""
        return None if self.done else self._due_s

    # -- the bundle ------------------------------------------------------------------------------------------------

    def _release(self) -> None:
        """Drops the first task that another agent has won, and all that were added after it."""
        for place, task in enumerate(self.bundle):
            if self._claims[task].winner == self.name:
                continue
            for later in self.bundle[place + 1 :]:
                if self._claims[later].winner == self.name:
                    self._claims[later] = NOBODY
            kept = self.bundle[:place]
            self.path = tuple(each for each in self.path if each in kept)
            self.bundle = kept
            del self._bids[place:]
            self.changed = self.round
            return

    def _build(self) -> None:
        while len(self.bundle) < self.capacity:
            ceiling = self._bids[-1] if self._bids else inf
            best = NOBODY
            chosen, where = "", 0
            before = _finite(self._value(self.path)) if self.path else 0.0
            for task in self.tasks:
                if task in self.bundle:
                    continue
                gain, place = self._gain(task, before)
                claim = Claim(self.name, min(gain, ceiling))
                if claim.bid > best.bid and claim.beats(self._claims[task]):
                    best, chosen, where = claim, task, place
            if not chosen:
                return
            self.bundle += (chosen,)
            self.path = (*self.path[:where], chosen, *self.path[where:])
            self._bids.append(best.bid)
            self._claims[chosen] = best
            self.changed = self.round

    def _gain(self, task: str, before: float) -> tuple[float, int]:
        """The greatest gain by a task, and its place in the path."""
        if not self.path:
            if task not in self._first:
                self._first[task] = _finite(self._value((task,)))
            return self._first[task], 0
        options = ((*self.path[:place], task, *self.path[place:]) for place in range(len(self.path) + 1))
        gains = [_finite(self._value(path)) - before for path in options]
        best = max(gains)
        return best, gains.index(best)

    # -- consensus -------------------------------------------------------------------------------------------------

    def _tell(self) -> list[Tell]:
        self._newest_rounds[self.name] = self.round
        beliefs = Beliefs(sender=self.name, claims=dict(self._claims), heard=dict(self._newest_rounds))
        return [Tell(to, beliefs) for to in self._neighbours]

    def _hear(self, news: Beliefs) -> None:
        sender, now_of = news.sender, news.heard.get(news.sender, 0)
        if sender == self.name or now_of < self._newest_rounds.get(sender, 0):
            return  # its own message, or an outdated one
        for task, mine in self._claims.items():
            theirs = news.claims.get(task, NOBODY)
            if theirs is mine or theirs == mine or not isfinite(theirs.bid):
                continue
            believed = self._weigh(mine, theirs, sender, news.heard)
            if believed is not mine:
                self._claims[task] = believed
                self.changed = self.round
        for agent, when in news.heard.items():
            if agent != self.name and when > self._newest_rounds.get(agent, 0):
                self._newest_rounds[agent] = when

    def _weigh(self, mine: Claim, theirs: Claim, sender: str, sender_rounds: Mapping[str, int]) -> Claim:
        """Table 1 of the paper: the new claim for one task."""

        def newer(agent: str) -> bool:
            return sender_rounds.get(agent, 0) > self._newest_rounds.get(agent, 0)

        me, they, holder = self.name, theirs.winner, mine.winner
        if they == sender:  # the sender believes that it has won
            if holder == me:
                return theirs if theirs.beats(mine) else mine
            if holder in {sender, ""}:
                return theirs
            return theirs if newer(holder) or theirs.beats(mine) else mine
        if they == me:  # the sender believes that this agent has won
            if holder == sender or (holder not in {me, ""} and newer(holder)):
                return NOBODY
            return mine
        if not they:  # the sender knows no winner
            return theirs if holder == sender or (holder not in {me, ""} and newer(holder)) else mine
        if holder == me:  # the sender believes that a third agent has won
            return theirs if newer(they) and theirs.beats(mine) else mine
        if holder == sender:
            return theirs if newer(they) else NOBODY
        if holder in {they, ""}:
            return theirs if newer(they) else mine
        if newer(they) and (newer(holder) or theirs.beats(mine)):
            return theirs
        return NOBODY if newer(holder) and not newer(they) else mine


def _finite(value: float) -> float:
    value = value if type(value) is float else number("value(path)", value)
    return value if isfinite(value) else 0.0

"""Jobs that go to the agent with the best bid: `delegate` returns the result, `negotiate` also the winners and the
price."""

from __future__ import annotations

from collections.abc import Coroutine
from math import inf
from typing import Any, TypeVar

from google.protobuf.message import Message

from .._validation import check_duration
from ..bidding._award_rules import AwardRule
from ..bidding._buyer import Delegation
from ..bidding._contract_net import Terms, invalid
from ..bidding._contracts import Deal
from ..bidding._job_records import WINDOW_S
from ..errors import ConfigurationError, DeadlineExceeded, DefinitionError
from ..messaging._serialization import full_name, is_message_type
from ._call_validation import check_team, is_number, rule_of
from ._cross_thread_calls import in_loop, is_elsewhere
from ._sender_base import Sender, check_time_left

R = TypeVar("R", bound=Message)


class DelegationMixin(Sender):
    """Jobs that agents bid for."""

    __slots__ = ()

    async def delegate(
        self,
        job: Message,
        result: type[R],
        *,
        award: AwardRule | None = None,
        value: float | None = None,
        team: str = "",
        deadline_s: float | None = None,
        bid_window_s: float = WINDOW_S,
        patience_s: float | None = None,
        budget: str = "",
    ) -> R:
        """Has a job done by the agent with the best bid, and returns its result. Takes the arguments of `negotiate`."""
        deal = await self.negotiate(
            job,
            result,
            award=award,
            value=value,
            team=team,
            deadline_s=deadline_s,
            bid_window_s=bid_window_s,
            patience_s=patience_s,
            budget=budget,
        )
        return deal.result

    async def negotiate(
        self,
        job: Message,
        result: type[R],
        *,
        award: AwardRule | None = None,
        value: float | None = None,
        team: str = "",
        deadline_s: float | None = None,
        bid_window_s: float = WINDOW_S,
        patience_s: float | None = None,
        budget: str = "",
    ) -> Deal[R]:
        """Offers a job, awards it to the best bid, and returns the `Deal`: the result, the winners and the price.

        Args:
            job: what is to be done: a message of a type that agents have a policy for.
            result: the type of the result.
            award: the rule that chooses the winner; `lowest_bid()` unless given.
            value: the most that the job is worth to the buyer, in the unit of the bidders' costs.
            team: the name of the team that the job is for.
            deadline_s: the longest time for all of it; 5 s unless given, and never more than what remains of the
                caller's own deadline.
            bid_window_s: the longest time for bids, half of the deadline at most. Bidding ends sooner when all known
                bidders have answered.
            patience_s: how long a winner may be silent before the next best bidder gets the job as well; by default
                half of the time left. Each message from the winner to the buyer starts it again. The first result
                counts, and the other's work is cancelled.
            budget: as for `publish`.

        Raises:
            NoBids: no agent would do it; `refusals` has the reasons.
            AllFailed: every winner failed; `failures` has the reasons.
            DeadlineExceeded: no result in time; the work may have been done.
            ConfigurationError, NotConnected, PayloadTooLarge, HopLimitExceeded, SchemaMismatch, Closed: nothing was
                offered.
        """
        port = self._port()
        words: dict[str, Any] = {
            "award": award,
            "value": value,
            "team": team,
            "deadline_s": deadline_s,
            "budget": budget,
        }
        words |= {"bid_window_s": bid_window_s, "patience_s": patience_s}

        def begin() -> Coroutine[Any, Any, Deal[R]]:
            return self._in_own_time(full_name(job), self._delegation(job, result, **words).run)

        return await (in_loop(port, begin) if is_elsewhere(port) else begin())

    def _delegation(
        self,
        job: Message,
        result: type[R],
        *,
        award: AwardRule | None = None,
        value: float | None = None,
        team: str = "",
        deadline_s: float | None = None,
        bid_window_s: float = WINDOW_S,
        patience_s: float | None = None,
        budget: str = "",
        spoken: tuple[float, float] | None = None,
    ) -> Delegation[R]:
        """A job to delegate: see `negotiate`. With `spoken`, its result comes in parts: the longest time without a
        part, and for all."""
        full_name(job)  # raises DefinitionError
        if not is_message_type(result):
            raise DefinitionError(f"delegate and negotiate take (message, ResultType), not {result!r} for the second")
        if value is not None:
            if wrong := invalid("value", value):
                raise ConfigurationError(str(wrong))
            value = float(value)
        rule = rule_of(award)
        if spoken is not None and rule.winners != 1:
            raise ConfigurationError(f"stream: award={rule!r} has {rule.winners} winners, and parts come from one")
        check_team(team)
        for name, seconds in (("bid_window_s", bid_window_s), ("patience_s", patience_s)):
            if seconds is not None and not (is_number(seconds) and 0 < seconds < inf):
                raise ConfigurationError(f"{name}={seconds!r}: use a number of seconds above 0")
            check_duration(name, seconds or 0.0)
        timeout_s = self._timeout_s(deadline_s, "deadline_s")
        check_time_left(full_name(job), self._remaining_s())
        if timeout_s <= 0:
            raise DeadlineExceeded(f"{full_name(job)}: deadline_s={timeout_s:g} leaves no time: nothing was offered")
        return Delegation(
            self._port(),
            job,
            result,
            rule,
            Terms(value=value, team=team, second_price=rule.second_price),
            self._peers(),
            self._logger(),
            window_s=bid_window_s,
            deadline_s=timeout_s,
            patience_s=patience_s,
            cause=self._paid(budget),
            spoken=spoken,
        )

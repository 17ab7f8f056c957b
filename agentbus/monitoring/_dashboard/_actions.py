"""The page's controls. Each action that changes something becomes one entry in the history."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._inspection._problem_tracking import Problem
from ..._lowlevel.telemetry import HistoryWriter
from ...errors import AgentBusError, ConfigurationError, Refused
from ._network import NetworkFacts
from ._pending import TIMEOUT_S

if TYPE_CHECKING:
    from ...security import KeyPair

Body = Mapping[str, Any]


class InvalidAction(ConfigurationError):
    """The body of an action is malformed."""


def _field[V: (str, int, bool)](body: Body, name: str, kind: type[V], *, required: bool = False) -> V:
    value = body.get(name, kind())
    if type(value) is not kind or (required and not value):
        raise InvalidAction(f"this action needs the field {name!r}, of type {kind.__name__}")
    return value


class PageActions:
    """Performs the actions that the options and the role allow.

    Args:
        problems: Returns the current problems.
        signer: The approver's key and its enrolment, or None.

    Attributes:
        by_name: The allowed actions. Each returns a sentence that says what was done.
    """

    def __init__(
        self,
        facts: NetworkFacts,
        problems: Callable[[], list[Problem]],
        signer: tuple[KeyPair, bytes] | None,
        *,
        read_only: bool,
    ) -> None:
        self._facts, self._problems = facts, problems
        self._changing_letters = asyncio.Lock()
        self.by_name: dict[str, Callable[[Body], Awaitable[str]]] = {}
        if not read_only and facts.may_read("Dead letters"):
            self.by_name |= {name: partial(self._letters, name) for name in ("retry", "drop")}
            self.by_name |= {"cancel": self._cancel, "dismiss": self._dismiss}
        if not read_only and signer is not None and facts.may_read("Approvals"):
            self.by_name |= {name: partial(self._decide, name, signer) for name in ("approve", "refuse")}

    def _record(self, action: str, text: str, agent: str = "", **details: object) -> str:
        writer = self._facts.node.bus.shared(HistoryWriter)
        writer.add("action", agent=agent, text=text, details={"action": action, **details})
        return text

    async def _letters(self, action: str, body: Body) -> str:
        """Retry or drop the letters that the page has counted. `through` excludes letters that came later."""
        pending, letters = self._facts.pending, self._facts.node.dead_letters
        texts = {name: _field(body, name, str) for name in ("failure", "behavior", "reason", "group")}
        through = _field(body, "through", int, required=True)
        force = _field(body, "force", bool)
        change = partial(letters.retry, force=force) if action == "retry" else letters.drop
        async with self._changing_letters:
            await pending.read_letters()
            chosen = pending.select(**texts, through=through)
            if not chosen:
                raise Refused("these dead letters were already retried or dropped")
            done, why = 0, texts["reason"] or texts["group"] or texts["failure"]
            expired = 0
            try:
                for letter in chosen:
                    if action == "retry" and not force and letter.needs_force():
                        expired += 1
                    else:
                        await change(letter.number)
                        done += 1
            finally:
                amount = f"{done:,}" if done == len(chosen) else f"{done:,} of {len(chosen):,}"
                text = f"{'Retried' if action == 'retry' else 'Dropped'} {amount} dead letter{'s' * (len(chosen) != 1)}"
                text += " by force" * force
                if done:
                    self._record(action, text + f" with the failure {why}" * bool(why), letters=done)
            with suppress(AgentBusError):
                await pending.read_letters()
        if expired:
            raise Refused(
                f"{text}. The remaining letters could repeat an effect, because the receipts of their requests have "
                "expired. If a repetition is harmless, use Force retry."
            )
        return text

    async def _cancel(self, body: Body) -> str:
        turn = _field(body, "id", str, required=True)
        services = self._facts.fleet.services.values()
        agent = next((service.name for service in services if any(each.id == turn for each in service.turns)), "")
        await self._facts.node.cancel(turn)
        return self._record("cancel", f"Cancelled the turn {turn}", agent, id=turn)

    async def _dismiss(self, body: Body) -> str:
        key = _field(body, "key", str, required=True)
        problem = next((each for each in self._problems() if each.key == key and each.definition.dismissible), None)
        if problem is None:
            raise Refused("this problem is over, or cannot be dismissed")
        self._facts.history.dismiss(key, time.time())
        return self._record("dismiss", f"Dismissed: {problem.title}", problem.agent, problem=key)

    async def _decide(self, action: str, signer: tuple[KeyPair, bytes], body: Body) -> str:
        """Sign a decision, but only about the request whose digest the page has shown."""
        from ..._inspection._approvals import ask_desks, only_call, send_decision

        facts, wanted = self._facts, _field(body, "id", str, required=True)
        shown, reason = _field(body, "sha256", str, required=True), _field(body, "reason", str)
        each = only_call(await ask_desks(facts.link, facts.realm, wanted, TIMEOUT_S), wanted, "Reload the page")
        if each.sha256.hex() != shown:
            raise Refused("the request differs from the request that the page showed, so nothing was signed")
        await send_decision(
            facts.link,
            facts.realm,
            each,
            signer,
            approved=action == "approve",
            reason=reason,
            timeout_s=TIMEOUT_S,
            listing="Reload the page",
        )
        facts.pending.calls = [call for call in facts.pending.calls if call.call.id != wanted]
        text = (
            f"{'Approved' if action == 'approve' else 'Refused'} the call of {each.name}{f': {reason}' * bool(reason)}"
        )
        return self._record(action, text, each.call.agent, id=wanted, key=signer[0].public)

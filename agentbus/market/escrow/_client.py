"""`EscrowClient`: the client of an escrow ledger.

Each call finds the writer, and repeats the request with the same transaction id until there is an answer, or the
timeout ends. If a writer dies, a broker restarts or an answer is lost, that costs time, but no money.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TypeVar

from google.protobuf.message import Message

from ..._validation import number
from ...agents._requests import Speaker
from ...errors import (
    Busy,
    DeadlineExceeded,
    EscrowRefused,
    NoResponders,
    NotConnected,
    StorageFailed,
    TooFewReplies,
)
from .._model import Reason, Refusal
from ._codec import (
    EscrowAnswer,
    EscrowQuery,
    EscrowReply,
    EscrowWriterReply,
    EscrowWriterRequest,
    from_answer,
    from_reply,
    to_request,
)
from ._model import (
    Account,
    Command,
    Dispute,
    Held,
    Hold,
    Open,
    Receipt,
    Refund,
    Resolve,
    Settle,
    Transfer,
    malformed,
    wrong_name,
)

R = TypeVar("R", bound=Message)

PAUSE_S = 0.02
"""Seconds before a call is tried again; doubled each time up to `LONGEST_PAUSE_S`."""
LONGEST_PAUSE_S = 0.25


class EscrowClient:
    """Moves money on an escrow ledger for one agent or node. The name of that agent or node decides which accounts it
    owns.

    Every call that changes something takes a transaction id that you choose, ``[A-Za-z0-9_-]{1,128}``. A repeated call
    with the same id is done once, and returns the same receipt. Keep the id until you have the receipt. After a refusal
    the same id may be used again.

    All of them raise:
        EscrowRefused: nothing was done; `reason` is one of `agentbus.market.Reason`.
        DeadlineExceeded: no answer in time. The transaction may have been done: repeat the call with the same id.

    Args:
        speaker: a `Context` or a `Node`.
        ledger: the ledger's name.
        timeout_s: the timeout of a call with all its attempts, seconds.
        attempt_s: the timeout of the first attempt, seconds; doubled after each attempt without an answer.
    """

    def __init__(
        self, speaker: Speaker, ledger: str = "escrow", *, timeout_s: float = 15.0, attempt_s: float = 0.5
    ) -> None:
        self.ledger = ledger
        self.timeout_s = number("timeout_s", timeout_s)
        self.attempt_s = number("attempt_s", attempt_s)
        self._speaker = speaker
        self._writer = ""
        self._finding = asyncio.Lock()

    # -- moving money ----------------------------------------------------------------------------------------------

    async def open(self, transaction: str, account: str) -> Receipt:
        """Opens an empty account, owned by the caller."""
        return await self.do(transaction, Open(account=account))

    async def transfer(self, transaction: str, payer: str, payee: str, amount: int) -> Receipt:
        """Pays. A payment from the issuer's account puts money into circulation; one to it takes money out."""
        return await self.do(transaction, Transfer(payer=payer, payee=payee, amount=amount))

    async def hold(
        self, transaction: str, payer: str, payee: str, amount: int, *, for_s: float, arbiter: str = ""
    ) -> Receipt:
        """Sets the payer's money aside for the payee. The transaction's id is the name of the hold.

        Args:
            for_s: the time after which the payer may take it back, seconds.
            arbiter: the agent that decides a dispute. Without one, disputes are impossible.
        """
        with suppress(TypeError, ValueError):  # an invalid value is refused later, with its name
            for_s = float(for_s)
        return await self.do(transaction, Hold(payer=payer, payee=payee, amount=amount, for_s=for_s, arbiter=arbiter))

    async def settle(self, transaction: str, hold: str, amount: int) -> Receipt:
        """Pays this amount of a hold to its payee, and returns the rest. For the payer's owner."""
        return await self.do(transaction, Settle(hold=hold, amount=amount))

    async def refund(self, transaction: str, hold: str) -> Receipt:
        """Returns a hold to the payer. For the payee's owner; after its expiry also for the payer's."""
        return await self.do(transaction, Refund(hold=hold))

    async def dispute(self, transaction: str, hold: str) -> Receipt:
        """Freezes a hold until its arbiter decides. For the payer's or the payee's owner."""
        return await self.do(transaction, Dispute(hold=hold))

    async def resolve(self, transaction: str, hold: str, amount: int) -> Receipt:
        """Decides a dispute: pays this amount, perhaps 0, to the payee, and returns the rest. For the arbiter."""
        return await self.do(transaction, Resolve(hold=hold, amount=amount))

    async def do(self, transaction: str, command: Command) -> Receipt:
        """Carries out any command."""
        wrong: Refusal | None = malformed(transaction, "somebody", command)
        if wrong is not None:
            raise EscrowRefused(wrong.text, reason=wrong.reason)
        request = to_request(self.ledger, transaction, command)
        return from_reply(await self._asked(request, EscrowReply, f"transaction {transaction!r}"))

    # -- reading ---------------------------------------------------------------------------------------------------

    async def account(self, name: str) -> Account | None:
        """An account, or None."""
        found = await self._query(EscrowQuery(ledger=self.ledger, account=_text("name", name)))
        return found if isinstance(found, Account) else None

    async def balance(self, name: str) -> int:
        """The balance of an account; 0 if it does not exist."""
        account = await self.account(name)
        return account.balance if account is not None else 0

    async def held(self, hold: str) -> Held | None:
        """A hold, also after its end; None if there is none."""
        found = await self._query(EscrowQuery(ledger=self.ledger, hold=_text("hold", hold)))
        return found if isinstance(found, Held) else None

    async def receipt(self, transaction: str) -> Receipt | None:
        """The receipt of a transaction; None if there is none."""
        found = await self._query(EscrowQuery(ledger=self.ledger, transaction=_text("transaction", transaction)))
        return found if isinstance(found, Receipt) else None

    async def _query(self, query: EscrowQuery) -> Account | Held | Receipt | None:
        return from_answer(await self._asked(query, EscrowAnswer, "a query"))

    # -- inside ----------------------------------------------------------------------------------------------------

    async def _asked(self, question: Message, kind: type[R], what: str) -> R:
        """The writer's answer, after as many attempts as it needs."""
        time = asyncio.get_running_loop().time
        deadline, pause, why = time() + self.timeout_s, PAUSE_S, "the time was over"
        attempt_s, answered = self.attempt_s, False
        while (left := deadline - time()) > 0:
            writer = self._writer
            try:
                writer = writer or await self._find(min(left, self.attempt_s))
                reply = await self._speaker.request(question, kind, to=writer, timeout_s=min(left, attempt_s))
            except (NoResponders, DeadlineExceeded, Busy, NotConnected, StorageFailed, TooFewReplies) as error:
                if isinstance(error, DeadlineExceeded):
                    attempt_s *= 2  # a writer that has too much to do is not to get it again and again
                answered, why, other = False, f"{type(error).__name__}: {error}", ""
            else:
                if not isinstance(reply, EscrowReply) or not reply.HasField("again"):
                    return reply
                answered, why, other = True, reply.again.why, reply.again.writer
            if self._writer == writer:  # no other call has found another one meanwhile
                self._writer = other if other != writer else ""
            await asyncio.sleep(max(0.0, min(pause, deadline - time())))
            pause = min(2 * pause, LONGEST_PAUSE_S)
        remedy = "ask again, with the same id"
        if not answered:
            remedy = f"is an EscrowLedger of that name hosted in this realm? Then {remedy}"
        raise DeadlineExceeded(f"ledger {self.ledger!r}: no answer to {what} in {self.timeout_s:g} s ({why}): {remedy}")

    async def _find(self, timeout_s: float) -> str:
        """The writer's name. Raises `TooFewReplies`, `NoResponders`, `NotConnected`."""
        async with self._finding:
            if not self._writer:
                question = EscrowWriterRequest(ledger=self.ledger)
                replies = await self._speaker.gather(
                    question, EscrowWriterReply, timeout_s=timeout_s, at_least=1, at_most=1
                )
                self._writer = replies[0].message.writer
            if not self._writer:
                raise NoResponders(f"nobody writes ledger {self.ledger!r} now")
            return self._writer


def _text(what: str, name: object) -> str:
    """The name. Raises `EscrowRefused` if it is not a string."""
    if not isinstance(name, str):
        raise EscrowRefused(wrong_name(what, name), reason=Reason.NOT_A_NAME)
    return name

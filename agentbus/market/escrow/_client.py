"""`EscrowClient`, the client of an escrow ledger.

Each call finds the writer, and repeats its request with the same transaction id until it gets an answer or times out. A
dead writer, a broker restart or a lost answer costs time, but no money.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from google.protobuf.message import Message

from ..._concurrency._backoff import backoff_s
from ..._lowlevel import Speaker, hub_storage_hint
from ..._support._storage_defaults import STORAGE_S
from ..._support._validation import number
from ...errors import (
    Busy,
    DeadlineExceeded,
    EscrowRefused,
    NoResponders,
    NotConnected,
    SchemaMismatch,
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

PAUSE_S = 0.02
"""The first pause before a retry. It doubles up to `LONGEST_PAUSE_S`."""
LONGEST_PAUSE_S = 0.25
CONFIRM_S = 1.5
"""Seconds that are added to each attempt of a query, for the confirmed read."""


class EscrowClient:
    """Moves money on an escrow ledger on behalf of one agent or node.

    The name of `speaker` determines which accounts the client owns. See docs/guides/payments.md#escrow-payments.

    Every change takes a transaction id that matches ``[A-Za-z0-9_-]{1,128}``. A repeated id is executed once, and
    returns the same receipt. After `DeadlineExceeded`, the outcome is unknown, so repeat the call with the same id.

    After `EscrowRefused`, nothing was done, and the id may be used again. The error's `reason` is a `Reason`, commonly
    `OVERDRAFT`, `NO_SUCH_ACCOUNT`, `NOT_YOURS`, `ID_REUSED` or `ENDED`.

    Amounts range from 1 to 2^63 - 1. Any agent may open an account, and read all accounts, holds and receipts. Money
    and holds survive a payer's crash. Expired holds are not refunded automatically, so that no timer has to survive a
    crash. A restarted payer should repeat its open calls, and `refund` its expired holds.

    Args:
        speaker: A `Context` or `Node`.
        timeout_s: The timeout of a call, including all attempts and any wait for the broker.
        attempt_s: The timeout of the first attempt. It doubles after each unanswered attempt. Each attempt of a query
            gets an extra 1.5 s, because a majority of the broker's servers must confirm its answer.
    """

    def __init__(
        self, speaker: Speaker, ledger: str = "escrow", *, timeout_s: float = STORAGE_S, attempt_s: float = 0.5
    ) -> None:
        self.ledger = ledger
        self.timeout_s = number("timeout_s", timeout_s)
        self.attempt_s = number("attempt_s", attempt_s)
        self._speaker = speaker
        self._writer = ""
        self._failing = ""  # a writer that has reported that it cannot commit
        self._finding = asyncio.Lock()

    # -- moving money ----------------------------------------------------------------------------------------------

    async def open(self, transaction: str, account: str) -> Receipt:
        """Open an empty account, owned by the caller."""
        return await self.do(transaction, Open(account=account))

    async def transfer(self, transaction: str, payer: str, payee: str, amount: int) -> Receipt:
        """Execute a `Transfer`.

        Transfers from the issuer's account put money into circulation, and transfers to it take money out.
        """
        return await self.do(transaction, Transfer(payer=payer, payee=payee, amount=amount))

    async def hold(
        self,
        transaction: str,
        payer: str,
        payee: str,
        amount: int,
        *,
        for_s: float,
        arbiter: str = "",
        disputable: bool | None = None,
    ) -> Receipt:
        """Set money aside for the payee. See `Hold`."""
        with suppress(TypeError, ValueError):  # an invalid value is refused later, with its name
            for_s = float(for_s)
        hold = Hold(payer=payer, payee=payee, amount=amount, for_s=for_s, arbiter=arbiter, disputable=disputable)
        receipt = await self.do(transaction, hold)
        if disputable and isinstance(receipt.command, Hold) and not receipt.command.disputable:
            raise SchemaMismatch(
                f"hold {transaction!r} was created, but the ledger reports that it is not disputable. Do not rely on "
                "this hold, and use a new id for a disputable hold"
            )
        return receipt

    async def settle(self, transaction: str, hold: str, amount: int) -> Receipt:
        """Pay `amount` from a hold. See `Settle`."""
        return await self.do(transaction, Settle(hold=hold, amount=amount))

    async def accept(self, transaction: str, hold: str) -> Receipt:
        """Agree to a partial settlement, as the payee. This has the same effect as `refund`."""
        return await self.refund(transaction, hold)

    async def refund(self, transaction: str, hold: str) -> Receipt:
        """Return the held money to the payer. See `Refund`."""
        return await self.do(transaction, Refund(hold=hold))

    async def dispute(self, transaction: str, hold: str) -> Receipt:
        """Freeze a hold. See `Dispute`."""
        return await self.do(transaction, Dispute(hold=hold))

    async def resolve(self, transaction: str, hold: str, amount: int) -> Receipt:
        """Decide a dispute. See `Resolve`."""
        return await self.do(transaction, Resolve(hold=hold, amount=amount))

    async def do(self, transaction: str, command: Command) -> Receipt:
        """Execute a `Command`, and return its receipt."""
        wrong: Refusal | None = malformed(transaction, "somebody", command)
        if wrong is not None:
            raise EscrowRefused(wrong.text, reason=wrong.reason)
        request = to_request(self.ledger, transaction, command)
        return from_reply(await self._asked(request, EscrowReply, f"transaction {transaction!r}"))

    # -- reading ---------------------------------------------------------------------------------------------------

    async def account(self, name: str) -> Account | None:
        """Return the account, or None."""
        found = await self._query(EscrowQuery(ledger=self.ledger, account=_text("name", name)))
        return found if isinstance(found, Account) else None

    async def balance(self, name: str) -> int:
        """The balance of an account; 0 if it does not exist."""
        account = await self.account(name)
        return account.balance if account is not None else 0

    async def held(self, hold: str) -> Held | None:
        """Return the record of a hold, even after its end, or None.

        Before a payee starts work, it should check `disputable`, `arbiter` and `expires_s`.
        """
        found = await self._query(EscrowQuery(ledger=self.ledger, hold=_text("hold", hold)))
        return found if isinstance(found, Held) else None

    async def receipt(self, transaction: str) -> Receipt | None:
        """Return the transaction's receipt, or None."""
        found = await self._query(EscrowQuery(ledger=self.ledger, transaction=_text("transaction", transaction)))
        return found if isinstance(found, Receipt) else None

    async def _query(self, query: EscrowQuery) -> Account | Held | Receipt | None:
        return from_answer(await self._asked(query, EscrowAnswer, "a query"))

    async def _asked[R: Message](self, question: Message, kind: type[R], what: str) -> R:
        """Send a request to the writer, and retry until it answers or the timeout ends."""
        time = asyncio.get_running_loop().time
        deadline, why = time() + self.timeout_s, "the timeout expired"
        retries, timeouts, reported = 0, 0, ""
        query = isinstance(question, EscrowQuery)
        search_s = self.attempt_s
        while (left := deadline - time()) > 0:
            writer, attempt_s = self._writer, min(left, backoff_s(timeouts, self.attempt_s) + query * CONFIRM_S)
            started_s = time()
            try:
                if query and retries:  # every host can answer, and the writer may be cut off from the majority
                    replies = await self._speaker.gather(question, kind, timeout_s=attempt_s, at_least=1, at_most=1)
                    return replies[0].message
                writer = writer or await self._find(min(left, search_s))
                reply = await self._speaker.request(question, kind, to=writer, timeout_s=min(left, attempt_s))
            except (NoResponders, DeadlineExceeded, Busy, NotConnected, StorageFailed, TooFewReplies) as error:
                if isinstance(error, DeadlineExceeded) or (query and isinstance(error, TooFewReplies)):
                    timeouts += 1  # do not flood an overloaded writer with retries
                elif isinstance(error, TooFewReplies) and time() - started_s > search_s / 2:
                    # The search for the writer has not failed at once, so the line may be slower than its timeout.
                    search_s *= 2
                    timeouts += 1
                why, other = f"{type(error).__name__}: {error}", ""
                errors = error.failures.values() if isinstance(error, TooFewReplies) else [error]
                reported = next((str(each) for each in errors if isinstance(each, StorageFailed)), reported)
            else:
                if not isinstance(reply, EscrowReply) or not reply.HasField("again"):
                    self._failing = ""
                    return reply
                reported, other = reply.again.why, reply.again.writer
                self._failing = writer if other == writer else self._failing
            if self._writer == writer:  # no other call has found a new writer meanwhile
                self._writer = other if other != writer else ""
            await asyncio.sleep(max(0.0, min(backoff_s(retries, PAUSE_S, LONGEST_PAUSE_S), deadline - time())))
            retries += 1
        remedy = "repeat the call with the same id"
        if not reported:
            remedy = f"check that an EscrowLedger of that name is hosted in this realm, then {remedy}"
        if transport := getattr(self._speaker, "transport", None):
            remedy += hub_storage_hint(transport)
        why = reported or why
        raise DeadlineExceeded(f"ledger {self.ledger!r}: no answer to {what} in {self.timeout_s:g} s ({why}): {remedy}")

    async def _find(self, timeout_s: float) -> str:
        """The writer's name. Raises `TooFewReplies`, `NoResponders`, `NotConnected`."""
        async with self._finding:
            if not self._writer:
                question = EscrowWriterRequest(ledger=self.ledger)
                # A writer that is cut off from the majority still names itself, so the client waits for all hosts.
                replies = await self._speaker.gather(
                    question, EscrowWriterReply, timeout_s=timeout_s, at_least=1, at_most=None if self._failing else 1
                )
                names = [reply.message.writer for reply in replies]
                self._writer = next((name for name in names if name not in ("", self._failing)), names[0])
            if not self._writer:
                raise NoResponders(f"ledger {self.ledger!r} has no writer at the moment")
            return self._writer


def _text(what: str, name: object) -> str:
    """The name. Raises `EscrowRefused` if it is not a string."""
    if not isinstance(name, str):
        raise EscrowRefused(wrong_name(what, name), reason=Reason.NOT_A_NAME)
    return name

"""Compare the shop's state and its effects with the records of the customers and the approver. No I/O.

The bank and the carriers act once for each idempotency key, so an effect is doubled if an order has two keys.

After a restore, docs/guides/backup.md divides the orders into three groups. An order that was finished before the
backup must be exact. An order that was placed between the backup and the restore must be absent from the state, while
its external effects remain. An order that was open during the backup can be in any state, so it is excluded, together
with the balance of its account.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple, TypedDict

from ...refunds.shop import confirmation
from .first_release import CARRIERS, account_of, shipping_cost
from .records import Record, Records


class Statement(TypedDict):
    """The state that the shop reports. Each order lists its cents, and its counts of payments, invoices and refunds."""

    orders: dict[str, list[int]]
    accounts: dict[str, int]
    books: dict[str, int]
    dead_letters: int


class Restore(NamedTuple):
    """The Unix times of a backup and of its restore."""

    backup_start_s: float
    backup_end_s: float
    restored_s: float


NO_RESTORE = Restore(math.inf, math.inf, math.inf)


@dataclass
class Findings:
    """The totals of the orders that were checked, and the differences. `lost` and `excluded` come from a restore."""

    orders: int = 0
    cents: int = 0
    refunds: int = 0
    rejections: int = 0
    lost: int = 0
    excluded: int = 0
    differences: list[str] = field(default_factory=list[str])

    def compare(self, subject: str, found: object, expected: object) -> None:
        if found != expected:
            self.differences.append(f"{subject}: found {found}, expected {expected}")


def audit(records: Records, statement: Statement, until_s: float = math.inf, restore: Restore = NO_RESTORE) -> Findings:
    """Check the orders that were finished at `until_s`. By default, every order must be finished."""
    findings = Findings()
    finished = {each["order"]: each for each in records["finished"]}
    approved = {each["order"] for each in records["decision"] if each["approved"]}
    effects = {kind: _count_keys(records[kind]) for kind in ("charge", "shipment", "decision", "payout")}
    balances: defaultdict[str, int] = defaultdict(int)
    unchecked_accounts: set[str] = set()
    for placed in records["order"]:
        order = placed["order"]
        end: Record = finished.get(order, {"at_s": math.inf, "answer": ""})
        excluded = placed["at_s"] < restore.backup_end_s and end["at_s"] > restore.backup_start_s
        if excluded or end["at_s"] > until_s:
            findings.excluded += excluded
            unchecked_accounts.add(account_of(order))
            continue
        refunds = int(order in approved)
        lost = restore.backup_end_s <= placed["at_s"] < restore.restored_s
        state = [0, 0, 0, 0] if lost else [placed["cents"], 1, 1, refunds]
        findings.compare(f"order {order}, finished", order in finished, True)
        findings.compare(f"order {order}, state", statement["orders"].get(order), state)
        findings.compare(f"order {order}, charges", effects["charge"][order], 1)
        findings.compare(f"order {order}, shipments", effects["shipment"][order], 1)
        findings.compare(f"order {order}, decisions", effects["decision"][order], int(placed["wants_refund"]))
        findings.compare(f"order {order}, payouts", effects["payout"][order], refunds)
        findings.compare(f"order {order}, confirmed", end["answer"].endswith(confirmation(order)), bool(refunds))
        balances[account_of(order)] += 0 if lost or refunds else placed["cents"]
        findings.orders += 1
        findings.refunds += refunds
        findings.rejections += placed["wants_refund"] and not refunds
        findings.lost += lost
    for account in sorted(balances.keys() - unchecked_accounts):
        findings.compare(f"account {account}, entity", statement["accounts"].get(account), balances[account])
        findings.compare(f"account {account}, singleton", statement["books"].get(account), balances[account])
        findings.cents += balances[account]
    findings.compare("dead letters", statement["dead_letters"], 0)
    return findings


def _count_keys(calls: list[Record]) -> Counter[str]:
    """Count the idempotency keys that were first used for each order."""
    return Counter({call["key"]: call["order"] for call in reversed(calls)}.values())


def bill_ratio(shipments: list[Record]) -> float:
    """Divide all payments by the bill of a second-price auction with true costs, which ships each order once."""
    orders = {each["order"] for each in shipments}
    second_prices = (sorted(shipping_cost(carrier, order) for carrier in CARRIERS)[1] for order in orders)
    return sum(each["price"] for each in shipments) / sum(second_prices)

"""Arguments of auctions, order books and assignments: what is meant is taken, and errors name the argument."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest

from agentbus.errors import ConfigurationError
from agentbus.market import (
    AssignmentAuctioneer,
    AssignmentBidder,
    Bid,
    Cancel,
    Commit,
    CommitReveal,
    DoubleAuction,
    DutchAuction,
    EnglishAuction,
    Offer,
    Order,
    OrderSide,
    Reason,
    Refusal,
    Rests,
    Reveal,
    Side,
    Tick,
    Ticks,
    assign,
    commitment,
    first_price,
)

np: Any = pytest.importorskip("numpy")

FIVE = [np.int64(5), np.uint8(5), np.float64(5.0), np.array(5), Decimal(5), Decimal("5.00"), 5.0]
NONCE = b"n" * 32


def order(**changes: Any) -> Order:
    fields: dict[str, Any] = {"order_id": "1", "trader": "anna", "side": OrderSide.BUY, "price": 10, "quantity": 1}
    return Order(**fields | changes)


def refused(machine: Any, event: Any, now: float = 0.0) -> Refusal:
    effect = machine.handle(event, now)[-1]
    assert isinstance(effect, Refusal)
    return effect


@pytest.mark.parametrize("five", FIVE, ids=repr)
def test_whole_numbers_of_any_type_are_amounts(five: Any) -> None:
    auction = first_price(closes_s=10.0, reserve=five)
    auction.handle(Bid(bidder="anna", amount=five), 0.0)
    auction.handle(Tick(), 10.0)
    assert auction.outcome is not None
    assert (auction.outcome.price, type(auction.outcome.price), type(auction.reserve)) == (5, int, int)
    (rests,) = DoubleAuction().handle(order(price=five, quantity=five), 0.0)
    assert isinstance(rests, Rests)
    assert [type(number) for number in (rests.order.price, rests.order.quantity)] == [int, int]
    assert commitment("lot", "anna", five, NONCE) == commitment("lot", "anna", 5, NONCE)
    assert Ticks("0.01").price(five) == Decimal("0.05")
    assert EnglishAuction(opens_s=0.0, closes_s=9.0, opening=five, increment=five).least == 5
    assert type(DutchAuction(opens_s=0.0, opening=five, reserve=np.int64(1), step=five).price) is int


@pytest.mark.parametrize(
    ("changes", "reason", "text"),
    [
        ({"quantity": 0}, Reason.TOO_LITTLE, "quantity=0 is too small. Use 1 or more"),
        ({"quantity": 1.5}, Reason.NOT_AN_AMOUNT, "quantity=1.5 is not a whole number of units"),
        ({"quantity": -1}, Reason.NEGATIVE, "quantity=-1 is negative. Use 1 or more"),
        ({"price": 1.5}, Reason.NOT_AN_AMOUNT, "price=1.5 is not a whole number of ticks"),
        ({"price": np.array([5, 6])}, Reason.NOT_AN_AMOUNT, r"price=array([5, 6]) .*array[0].item()"),
        ({"price": 2.0**60}, Reason.NOT_AN_AMOUNT, "price=1.152921504606847e+18: a float above 2^53 .*give an int"),
        ({"price": np.True_}, Reason.NOT_AN_AMOUNT, "price=np.True_ is not a whole number of ticks"),
    ],
)
def test_a_refused_order_names_the_field(changes: dict[str, Any], reason: Reason, text: str) -> None:
    refusal = refused(DoubleAuction(), order(**changes))
    assert refusal.reason is reason
    start, _, end = text.partition(".*")
    assert refusal.text.startswith(start)
    assert refusal.text.endswith(end)


@pytest.mark.parametrize(
    ("price", "remedy"),
    [
        ("12,50", "'12,50' is not a number: write 12.50$"),
        ("1,250.00", "write it like 12.50, with a point, and without separators"),
        ("1,250", "write it like 12.50"),  # 1.250 would be another price
        (np.array([1.0, 2.0]), "give one price at a time"),
    ],
)
def test_a_price_that_is_no_number_is_told_how_to_write_it(price: Any, remedy: str) -> None:
    with pytest.raises(ConfigurationError, match=remedy):
        Ticks("0.01").amount(price)


@pytest.mark.parametrize("numbers", [np.int64, np.float64])
def test_an_array_is_a_table_of_values(numbers: Any) -> None:
    costs = [[4, 1, 3], [2, 0, 5], [3, 2, 2]]
    assert assign(np.array(costs, dtype=numbers), Side.LOWEST) == [1, 0, 2]  # type: ignore[arg-type]
    assert assign([np.array(row, dtype=numbers) for row in costs], Side.LOWEST) == [1, 0, 2]  # type: ignore[misc]
    assert assign(np.array(costs, dtype=numbers)[:, :2], Side.LOWEST) == [1, 0, None]  # type: ignore[arg-type]
    assert assign(np.zeros((2, 0), dtype=numbers)) == [None, None]  # type: ignore[arg-type]


@pytest.mark.parametrize("values", [5, [1, 2], np.array([1, 2])])
def test_what_is_no_table_is_told_what_one_is(values: Any) -> None:
    with pytest.raises(ConfigurationError, match="pass a list of rows"):
        assign(values)


def test_a_bidder_may_answer_with_numpys_numbers() -> None:
    auctioneer = AssignmentAuctioneer(np.int64(2), spread=np.int64(0))  # type: ignore[arg-type]
    bidders = [AssignmentBidder(number, np.array([3, 1])) for number in range(2)]  # type: ignore[arg-type]
    calls = auctioneer.start(0.0)
    while calls:
        (offer,) = bidders[calls[0].bidder].handle(calls.pop(0), 0.0)
        told = {name: np.int64(getattr(offer, name)) for name in ("bidder", "number", "lot", "price")}
        calls += auctioneer.handle(Offer(**told), 0.0)  # type: ignore[arg-type]
        if auctioneer.outcome is not None:
            break
    assert auctioneer.outcome is not None
    assert sorted(auctioneer.outcome.lots) == [0, 1]


@pytest.mark.parametrize(
    ("machine", "event", "known"),
    [
        (DoubleAuction(), Bid(bidder="anna", amount=5), "Order and Cancel"),
        (first_price(closes_s=9.0), order(), "Bid and Decline"),
        (EnglishAuction(opens_s=0.0, closes_s=9.0, opening=1), order(), "Bid"),
        (DutchAuction(opens_s=0.0, opening=9, reserve=1), Cancel(order_id="1", trader="anna"), "Bid"),
        (CommitReveal("lot", commits_until_s=1.0, reveals_until_s=2.0), order(), "Commit and Reveal"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_event_of_another_kind_of_auction_is_refused(machine: Any, event: Any, known: str) -> None:
    refusal = refused(machine, event)
    assert (refusal.party, refusal.reason) == ("anna", Reason.WRONG_EVENT)
    assert refusal.text == f"this kind of auction does not accept {type(event).__name__}. It takes {known}"


@pytest.mark.parametrize(
    ("make", "named"),
    [
        (lambda: order(order_id=["1"]), "order_id=.* of type list. Pass a string"),
        (lambda: order(trader=np.array(["a"])), "trader=.* of type ndarray. Pass a string"),
        (lambda: Bid(bidder={}, amount=1), "bidder=.* of type dict. Pass a string"),  # type: ignore[arg-type]
        (lambda: first_price(closes_s="10"), "closes_s='10': use a number"),  # type: ignore[arg-type]
        (lambda: EnglishAuction(opens_s=None, closes_s=9, opening=1), "opens_s=None"),  # type: ignore[arg-type]
        (lambda: DoubleAuction(closes_s="10"), "closes_s='10'"),  # type: ignore[arg-type]
        (lambda: commitment(7, "anna", 5, NONCE), "lot=7 is of type int. Pass a string"),  # type: ignore[arg-type]
        (lambda: commitment("lot", 7, 5, NONCE), "bidder=7 is of type int"),  # type: ignore[arg-type]
        (lambda: commitment("lot", "anna", 5, "n" * 32), "nonce is of type str. Use secrets"),  # type: ignore[arg-type]
        (lambda: commitment("lot", "anna", 5, 32), "nonce is of type int"),  # type: ignore[arg-type]
    ],
)
def test_an_argument_of_the_wrong_type_is_named(make: Callable[[], object], named: str) -> None:
    with pytest.raises(ConfigurationError, match=named) as raised:
        make()
    assert "nnnn" not in str(raised.value), "a nonce is a secret"


def test_a_digest_and_a_nonce_that_are_no_bytes_are_refused() -> None:
    auction = CommitReveal("lot", commits_until_s=10.0, reveals_until_s=20.0)
    digest = commitment("lot", "anna", 5, NONCE)
    wrong: Any = digest.hex()[:32]
    assert "digest='" in refused(auction, Commit(bidder="anna", digest=wrong)).text
    auction.handle(Commit(bidder="anna", digest=digest), 0.0)
    wrong = NONCE.decode()
    assert refused(auction, Reveal(bidder="anna", amount=5, nonce=wrong), 11.0).text.startswith("nonce is of type str")
    auction.handle(Reveal(bidder="anna", amount=5, nonce=NONCE), 12.0)
    assert auction.outcome is not None
    assert auction.outcome.winner == "anna"

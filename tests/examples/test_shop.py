"""The shop's books stay exact through its faults, and its audit detects wrong books."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from agentbus.testing import explore
from examples.shop.agents import Order
from examples.shop.audit import Books, report
from examples.shop.customers import Purchase
from examples.shop.test_books import shopping
from tests.examples.programs import processes_with, run

DELIVERED, CANCELLED = Order(status="delivered", courier="van", fee=100), Order(status="cancelled")
BOOKED = {"ann": -900, "shop": 800, "van": 100}
EMPTY = dict.fromkeys(BOOKED, 0)


@pytest.mark.extended
def test_books_are_exact_after_kills_a_freeze_and_an_outage(tmp_path: Path) -> None:
    log = tmp_path / "log"
    done = run("examples.shop", "--log", str(log), home=tmp_path)
    assert (done.status, done.err) == (0, ""), f"{done}\n{log.read_text()}"
    assert re.search(r"delivered \d\d+ orders, and cancelled \d\d+", done.out)
    assert re.search(r"van [1-9]\d+, taxi [1-9]\d+, bike [1-9]\d+", done.out)
    assert not processes_with(str(tmp_path / "tmp"))


@pytest.mark.extended
def test_books_are_exact_after_generated_faults() -> None:
    explore(shopping, runs=5)


@pytest.mark.parametrize(
    ("in_time", "order", "balances", "exact"),
    [
        (True, DELIVERED, BOOKED, True),
        (False, CANCELLED, EMPTY, True),
        (None, CANCELLED, EMPTY, True),
        (None, Order(status="paid"), EMPTY, False),
        (True, CANCELLED, EMPTY, False),
        (False, DELIVERED, BOOKED, False),
        (True, DELIVERED, EMPTY, False),
        (True, DELIVERED, {**BOOKED, "shop": 700, "van": 200}, False),
    ],
)
def test_audit_checks_each_status_and_balance(in_time, order, balances, exact):
    assert report([Purchase("1", "ann", 900, in_time)], Books({"1": order}, balances)) is exact

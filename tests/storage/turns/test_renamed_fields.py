"""A replay fails if a release has renamed a field of a message that a step has returned."""

import json
from base64 import b64decode, b64encode

import pytest

from agentbus import Message, field
from agentbus.declared._class_parser import number_of
from agentbus.storage.turns._codec import encode_outcome
from agentbus.storage.turns._step_outcomes import ChangedResultType, decode_typed, encode_typed
from agentbus.storage.turns._tagged_values import from_tagged, to_tagged

SOURCE = (json.loads, ())


class QuoteV1(Message, package="renamed_fields"):
    price: int
    note: str


class QuoteV2(Message, package="renamed_fields"):
    total: int
    note: str


class QuoteV3(Message, package="renamed_fields"):
    total: int = field(number=number_of("price"))
    tax: int = 0


class QuoteV4(Message, package="renamed_fields"):
    note: str


class OfferV1(Message, package="renamed_fields"):
    best: QuoteV1
    others: list[QuoteV1]
    by_seller: dict[str, QuoteV1]


class OfferV2(Message, package="renamed_fields"):
    best: QuoteV2
    others: list[QuoteV2]
    by_seller: dict[str, QuoteV2]


QUOTE = QuoteV1(price=700)


def replay(outcome, version):
    """One process cannot have two types of one name, so this changes the name in the stored result."""
    return decode_typed(outcome.replace(b"V1", version), "step 'quote'", SOURCE, None, pytest.fail)


@pytest.mark.parametrize(
    "value", [QUOTE, OfferV1(best=QUOTE), OfferV1(others=[QUOTE]), OfferV1(by_seller={"a": QUOTE})]
)
def test_renamed_field_is_refused(value):
    with pytest.raises(ChangedResultType, match=rf"'total' instead of.*field\(number={number_of('price')}\)"):
        replay(encode_typed(value, SOURCE), b"V2")


def test_renamed_field_is_refused_inside_a_list():
    (tagged,) = to_tagged([QUOTE], None)
    renamed = b64decode(tagged["binary"]).replace(b"V1", b"V2")
    with pytest.raises(TypeError, match="'total' instead of"):
        from_tagged([{"binary": b64encode(renamed)}], None)


def test_field_that_keeps_its_number_keeps_its_value():
    assert replay(encode_typed(QUOTE, SOURCE), b"V3").total == 700


def test_field_can_be_removed():
    assert replay(encode_typed(QuoteV1(price=700, note="net"), SOURCE), b"V4").note == "net"


def test_result_without_field_numbers_is_restored():
    assert replay(encode_outcome(QUOTE), b"V1") == QUOTE

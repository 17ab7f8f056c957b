"""A replay fails if a release would misread a message that a step has returned."""

import json
from types import SimpleNamespace

import pytest
from google.protobuf import descriptor_pool

from agentbus import Message, field
from agentbus._turns import _codec
from agentbus._turns._codec import StepOutcome, encode_outcome
from agentbus._turns._step_outcomes import ChangedResultType, decode_typed, encode_typed
from agentbus.declared._class_parser import number_of
from agentbus.runtime._durable import _event_fields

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


class SumV1(Message, package="renamed_fields"):
    price: int
    last: QuoteV2


class SumV2(Message, package="renamed_fields"):
    total: int
    last: QuoteV2


QUOTE = QuoteV1(price=700)
REMEDY = rf"field\(number={number_of('price')}\)"


@pytest.fixture
def replay(monkeypatch):
    """One process cannot have two types of one name, so this changes which class a name leads to."""

    def replay(outcome, version):
        def find(name):
            return descriptor_pool.Default().FindMessageTypeByName(name.replace("V1", version))

        pools = SimpleNamespace(Default=lambda: SimpleNamespace(FindMessageTypeByName=find))
        for module in _codec, _event_fields:
            monkeypatch.setattr(module, "descriptor_pool", pools)
        return decode_typed(outcome, "step 'quote'", SOURCE, None, pytest.fail)

    return replay


@pytest.mark.parametrize(
    "value",
    [QUOTE, [QUOTE], OfferV1(best=QUOTE), OfferV1(others=[QUOTE]), OfferV1(by_seller={"a": QUOTE}), SumV1(price=7)],
    ids=["plain", "list", "nested", "repeated", "map", "name occurs elsewhere"],
)
def test_renamed_field_is_refused(replay, value):
    with pytest.raises(ChangedResultType, match=f"replaced their field.*{REMEDY}"):
        replay(encode_typed(value, SOURCE), "V2")


def test_renamed_field_is_refused_in_a_result_of_version_0_5(replay):
    numbers = StepOutcome(derived_numbers=[number_of("price"), number_of("note")])
    with pytest.raises(ChangedResultType, match=f"'total' instead of.*{REMEDY}"):
        replay(encode_outcome(QUOTE) + numbers.SerializeToString(), "V2")


def test_field_that_keeps_its_number_keeps_its_value(replay):
    assert replay(encode_typed(QuoteV1(price=700), SOURCE), "V3").total == 700


def test_field_can_be_removed(replay):
    assert replay(encode_typed(QuoteV1(price=700, note="net"), SOURCE), "V4").note == "net"


def test_result_without_fields_is_restored(replay):
    assert replay(encode_outcome(QUOTE), "V1") == QUOTE

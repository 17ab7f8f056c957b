"""The comparison of a sender's declaration with a receiver's class."""

from __future__ import annotations

import zlib

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Message, Time
from agentbus.declared import _sender_conflicts
from agentbus.declared._codec import GENERATED_BYTES, MAX_BYTES, Declaration, declaration_of, decode
from agentbus.declared._sender_conflicts import MAX_DECLARATIONS, ConflictingDeclaration, parser_for, parsers_of
from agentbus.errors import SchemaMismatch

from .changes import HARMFUL, HARMLESS, Body, Text, declare, released_as

RENAMED = HARMFUL["renamed field"]


class Order(Message, package="conflicts"):
    order: str
    customer: str
    cents: int
    placed: Time
    tags: list[str]


def read(kind, sent):
    return parser_for(kind, declaration_of(type(sent)))(sent.SerializeToString())


def compressed(declaration: Declaration) -> bytes:
    return zlib.compress(declaration.SerializeToString(), wbits=-15)


@pytest.mark.parametrize("name", HARMFUL)
def test_harmful_change_is_refused_with_its_cause(name):
    change = HARMFUL[name]
    with pytest.raises(SchemaMismatch) as raised:
        read(change.new, change.sent)
    assert change.cause in str(raised.value)


def test_error_names_the_type_the_field_and_the_number_to_keep():
    number = RENAMED.old.DESCRIPTOR.fields_by_name["text"].number
    with pytest.raises(ConflictingDeclaration, match=rf"changes\.Type\d+ messages.*'text'.*field\(number={number}\)"):
        read(RENAMED.new, RENAMED.sent)


@pytest.mark.parametrize("name", ["no change", "added field", "removed nested field", "int to float"])
def test_sender_without_a_conflict_gets_the_ordinary_parser(name):
    change = HARMLESS[name]
    assert parser_for(change.new, declaration_of(change.old)) is change.new.FromString


def test_pair_is_compared_once(monkeypatch):
    new, decoded = declare(body=str), []
    monkeypatch.setattr(_sender_conflicts, "decode", lambda data: decoded.append(data) or decode(data))
    sent = released_as(Text, new)()
    assert [read(new, sent) for _ in range(3)] == [new()] * 3
    assert len(decoded) == 1


def test_generated_receiver_and_plain_client_keep_the_rules_of_protobuf():
    assert read(RENAMED.old, RENAMED.new(id="k", body="x")).text == ""
    assert parser_for(RENAMED.new, b"")(RENAMED.sent.SerializeToString()).body == ""


def test_class_that_a_gateway_builds_from_a_declaration_refuses_what_it_cannot_convert():
    described = released_as(Text, Body, "declared/old.proto")
    with pytest.raises(ConflictingDeclaration, match="'body'"):
        read(described, Body(body="x"))
    whole = declare(a=int)
    with pytest.raises(ConflictingDeclaration, match="from int64 to double"):
        read(released_as(declare(a=float), whole, "declared/old.proto"), whole(a=5))


def test_declarations_stay_small():
    assert declaration_of(StringValue) == b""
    assert len(declaration_of(Order)) < 120
    holder = declare(file=FileDescriptorProto, a=Text)
    assert decode(declaration_of(holder)).ByteSize() < GENERATED_BYTES + 100


def test_declared_type_is_compared_behind_a_large_generated_type():
    new = declare(file=FileDescriptorProto, a=declare(b=Body))
    old = released_as(declare(file=FileDescriptorProto, a=declare(b=Text)), new)
    assert read(new, old(file={"name": "n", "options": {"java_package": "p"}})).file.options.java_package == "p"
    with pytest.raises(ConflictingDeclaration, match=r"'a\.b\.text'"):
        read(new, old(a={"b": {"text": "x"}}))


@pytest.mark.parametrize(
    "declaration",
    [
        b"\xff\xff",
        declaration_of(RENAMED.old)[:-2],
        declaration_of(RENAMED.old) + b"x",
        compressed(Declaration()),
        compressed(Declaration(types=[{"fields": [{"name": "a", "type": "message", "message": 1}]}])),
        compressed(Declaration(types=[{"fields": [{"name": "a" * MAX_BYTES}]}])),
        compressed(Declaration(types=[{"fields": [{"name": "a"}] * 2001}])),
    ],
    ids=["garbage", "truncated", "trailing bytes", "no type", "missing type", "too long", "too many fields"],
)
def test_damaged_declaration_refuses_the_message(declaration):
    with pytest.raises(ConflictingDeclaration, match="damaged or too large"):
        parser_for(RENAMED.new, declaration)(b"")


def test_invalid_payload_of_a_conflicting_sender_fails_to_parse():
    tree = HARMFUL["renamed field deep in a tree"]
    deep = innermost = tree.old()
    for _ in range(150):
        innermost = innermost.children.add()
    for payload in (b"\xff", deep.SerializeToString()):
        with pytest.raises(DecodeError):
            parser_for(tree.new, declaration_of(tree.old))(payload)


def test_senders_cannot_fill_the_memory_with_declarations():
    kind = declare(a=int)
    for number in range(2 * MAX_DECLARATIONS):
        parser_for(kind, b"%d" % number)
    parser_for(kind, bytes(MAX_BYTES + 1))
    assert len(parsers_of(kind)) == MAX_DECLARATIONS
    assert max(map(len, parsers_of(kind))) <= 3

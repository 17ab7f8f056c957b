"""The comparison of a state's fields, and of the functions that find keys."""

from enum import IntEnum
from hashlib import sha224, sha256
from operator import attrgetter

import pytest
from google.protobuf import text_format
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool

from agentbus.declared._field_lists import fields_of
from agentbus.entities._releases._fields import differences
from agentbus.entities._releases._keys import describe_key, key_name, keys_differ
from agentbus.errors import DefinitionError

from .shop import message, release

Card = message(name=str, card=str)
Name = message(name=str)


def status(*names):
    return IntEnum("Status", names, start=0)


def causes(old, new, retired=()):
    return [refusal.cause for _, refusal in differences(fields_of(old), new, retired)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        (int, float, None),
        (bool, int, None),
        (str, bytes, None),
        (str, list[str], None),
        (int, int | None, None),
        (Name, Card, None),
        (status("NEW", "PAID"), status("OPEN", "PAID", "SENT"), None),
        (float, int, "from double to int64"),
        (int, bool, "from int64 to bool"),
        (list[int], list[float], "from repeated int64"),
        (list[str], str, "from repeated string to string"),
        (dict[str, int], dict[int, int], "the key type of the map 'value' has changed from string to int64"),
        (dict[str, int], dict[str, str], "from int64 to string"),
        (Card, str, "from message to string"),
        (Card, Name, "'value.card'"),
        (list[Card], list[Name], "'value.card'"),
        (dict[str, Card], dict[str, Name], "'value.card'"),
        (status("NEW", "PAID"), status("NEW", "SENT", "PAID"), "PAID in the field 'value' has the value 2"),
    ],
)
def test_a_field_may_change_only_if_its_values_stay_readable(old, new, cause):
    found = causes(message(value=old).DESCRIPTOR, message(value=new).DESCRIPTOR)
    assert [cause in each for each in found] == [True] * bool(cause)


def test_the_printed_line_retires_all_missing_fields():
    old = fields_of(message(a=Card, b=Card, c=Card).DESCRIPTOR)
    (_, refusal), *_ = differences(old, message(a=Name, b=Name).DESCRIPTOR, ("earlier",))
    assert "retired_fields = ('a.card', 'b.card', 'c', 'earlier')" in refusal.remedy


def generated(*fields):
    """Build a recursive message as protoc does. Each field is "NAME NUMBER TYPE", optionally with "oneof"."""
    text = 'field {name: "next" number: 9 type: TYPE_MESSAGE type_name: ".State" label: LABEL_OPTIONAL}'
    for name, number, kind, *oneof in map(str.split, fields):
        text += f'field {{name: "{name}" number: {number} type: TYPE_{kind} label: LABEL_OPTIONAL'
        text += " oneof_index: 0}" if oneof else "}"
    text += 'oneof_decl {name: "choice"}' * ("oneof" in text)
    pool = DescriptorPool()
    pool.Add(
        text_format.Parse(f'name: "s" syntax: "proto3" message_type {{name: "State" {text}}}', FileDescriptorProto())
    )
    return pool.FindMessageTypeByName("State")


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        (("renamed 1 INT64", "b 2 INT64"), None),
        (("a 1 INT32", "b 2 INT64 oneof", "c 3 BOOL oneof"), None),
        (("a 2 INT64", "b 1 INT64"), "has the number 2 instead of 1"),
        (("a 1 SINT32", "b 2 INT64"), "from int32 to sint32"),
        (("a 1 INT32", "b 2 DOUBLE"), "from int64 to double"),
        (("a 1 INT32 oneof", "b 2 INT64 oneof"), "a oneof would keep only one"),
    ],
)
def test_a_generated_state_is_compared_by_its_numbers(fields, cause):
    found = causes(generated("a 1 INT32", "b 2 INT64"), generated(*fields))
    assert cause in found[0] if cause else not found


@pytest.mark.parametrize(
    ("function", "name", "differs"),
    [
        (lambda event: event.buyer.name, "buyer.name", False),
        (lambda event: f"{event.buyer.name}", "", False),
        (lambda event: event.buyer.name or event.tags[0], "", False),
        (lambda event: {}[event.buyer.name], "", True),
        (lambda event: event.buyer.name.lower(), "", True),
        (lambda event: event.tags[0], "", True),
        (attrgetter("buyer.card"), "buyer.card", True),
    ],
)
def test_key_functions_are_compared_by_their_results(function, name, differs):
    before = describe_key(message(buyer=Name), attrgetter("buyer.name"))
    after = describe_key(message(buyer=Card, tags=list[str], totals=dict[str, int]), function)
    assert (key_name(after), keys_differ(before, after)) == (name, differs)


@pytest.mark.parametrize("part", [lambda event: event, attrgetter("buyer")])
def test_an_added_field_does_not_change_a_key_that_hashes_a_message(part):
    def described(buyer, digest):
        return describe_key(message(buyer=buyer), lambda event: digest(part(event).SerializeToString()).hexdigest())

    assert not keys_differ(described(Name, sha256), described(Card, sha256))
    assert keys_differ(described(Name, sha256), described(Name, sha224))


@pytest.mark.parametrize(
    "options",
    [
        {"retired_fields": "card"},
        {"retired_fields": ("cents",)},
        {"former_keys": {"Bought": "email"}},
        {"state_version": 0, "upgrade_state": lambda *_: b""},
    ],
)
def test_an_invalid_option_fails_at_import(options):
    with pytest.raises(DefinitionError, match=next(iter(options))):
        release(**options)

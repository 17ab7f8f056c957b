"""Charters, their files, and mistakes in the definition of voters and clerks."""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest
from google.protobuf.struct_pb2 import Struct

from agentbus.errors import ConfigurationError, DefinitionError
from agentbus.ledger import Ed25519, InBucket, Key
from agentbus.votes import Charter, Clerk, Voter, enacts, votes
from agentbus.votes._codec import is_understood
from tests.votes.city import CHARTER, KEYS, LOG, SIGNERS, Use


def test_a_saved_charter_is_loaded_with_the_same_hash(tmp_path):
    name = 'Zoë "A." 🙂'
    charter = replace(CHARTER, members={**CHARTER.members, name: KEYS["new"].public}, weights={name: 2, "east": 1})
    charter = replace(charter, needed_for={"city.v1.Use": 3})
    charter.save(tmp_path / "city.toml")
    loaded = Charter.load(tmp_path / "city.toml")
    assert loaded == charter == copy.deepcopy(charter)
    assert loaded.hash == charter.hash != CHARTER.hash
    assert replace(CHARTER, members=dict(reversed(list(CHARTER.members.items())))).hash == CHARTER.hash


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"needed": 5}, "Use 1 to 4"),
        ({"needed": 0}, "Use 1 to 4"),
        ({"needed": 2.5}, "whole number"),
        ({"needed_for": {"a.B": 5}}, "needed_for"),
        ({"needed_for": {"Charter": 4}}, "agentbus.wire.v1.Charter"),
        ({"needed_for": {"agentbus.votes.Charter": 4}}, "agentbus.wire.v1.Charter"),
        ({"needed_for": {"city.*": 4}}, "full type name"),
        ({"weights": {"nobody": 2}}, "not a member"),
        ({"weights": {"north": 0}}, "Use 1 or more"),
        ({"members": {}}, "0 members"),
        ({"members": ["north"]}, "dictionary"),
        ({"members": {**CHARTER.members, "twin": KEYS["north"].public}}, "same key"),
        ({"members": {"north": KEYS["north"].reveal_seed()}}, "not a public key"),
        ({"witnesses": {}}, "0 witnesses"),
        ({"witnesses": {"w1": Key.of(SIGNERS["w1"])}}, "COSIGNATURE"),
        ({"witnesses": {**CHARTER.witnesses, "twin": CHARTER.witnesses["w1"]}}, "share a key"),
        ({"log": LOG}, "Key.of"),
    ],
)
def test_an_invalid_charter_is_refused(change, text):
    with pytest.raises(ConfigurationError, match=text) as raised:
        replace(CHARTER, **change)
    assert KEYS["north"].reveal_seed()[:20] not in str(raised.value)


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [("needed =", "neded =", "neded"), ("needed = 3", "", "missing"), ("= 3", "=", "not a valid charter")],
)
def test_a_damaged_charter_file_is_refused(tmp_path, old, new, text):
    path = tmp_path / "city.toml"
    CHARTER.save(path)
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(ConfigurationError, match=text):
        Charter.load(path)


def test_the_quorum_is_more_than_two_thirds():
    some = list(CHARTER.witnesses.items())
    assert [replace(CHARTER, witnesses=dict(some[:count])).quorum for count in (1, 2, 3, 4)] == [1, 2, 3, 3]


def test_a_clerk_needs_the_key_of_the_log():
    with pytest.raises(ConfigurationError, match="not the key of the log"):
        Clerk(CHARTER, InBucket("log"), Ed25519(LOG.name))


def test_wrong_voter_methods_fail_at_definition():
    async def method(self, proposal, ctx): ...

    async def other(self, proposal, ctx): ...

    with pytest.raises(DefinitionError, match="@votes"):
        votes(method)
    with pytest.raises(DefinitionError, match="not a coroutine"):
        enacts(Use, replay=True)(lambda self, decision, ctx: None)
    with pytest.raises(DefinitionError, match="Keep one"):
        type("Twice", (Voter,), {"one": votes(Use)(method), "two": votes(Use)(other)})


def test_unknown_fields_and_enum_values_are_found_at_any_depth():
    message = Struct()
    message.update({"list": [1, None, "text"]})
    assert is_understood(Struct, message.SerializeToString())
    inner = message.fields["list"].list_value.values[1]
    inner.null_value = 7
    assert not is_understood(Struct, message.SerializeToString())
    inner.ParseFromString(b"\xf8\x01\x01")
    assert not is_understood(Struct, message.SerializeToString())

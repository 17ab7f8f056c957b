"""The fields of a cause that share one string on the wire."""

import pytest

from agentbus.messaging._encoding._causes._codec import read_causes, write_cause
from agentbus.messaging._encoding._causes._model import Cause, cause_bytes
from agentbus.wire.v1.frame_pb2 import Cause as WireCause


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"tab": "7f.3.anna"}, "7f.3.anna"),
        ({"calling_key": "0123456789abcdef"}, "0123456789abcdef"),
        ({"from_outbox": True}, "outbox"),
        ({"choosing_key": "ab" * 16}, "retry key " + "ab" * 16),
        ({"letter_retry": 12, "automatic_id": "shared"}, "retry 12"),
        ({"automatic_id": "own"}, "automatic own"),
        ({"automatic_id": "strict"}, "automatic strict"),
    ],
)
def test_each_meaning_has_a_fixed_string_and_survives_the_wire(fields, text):
    cause = Cause("web:1:2", "web:1:1", **fields)
    wire = WireCause()
    write_cause(wire, cause, 1)
    assert wire.tab == text
    assert wire.ByteSize() < cause_bytes(cause)
    assert read_causes([wire], 1, requests=False, id_required=False) == [(cause, 1)]


@pytest.mark.parametrize("number", ["", "x", "9" * 5000], ids=["empty", "letter", "long"])
def test_invalid_retry_number_is_ignored(number):
    ((cause, _),) = read_causes([WireCause(tab=f"retry {number}")], 1, requests=False, id_required=False)
    assert not cause.letter_retry

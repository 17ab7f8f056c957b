"""What people and agents say to each other, in a log: one record for an answer, with its cause."""

from __future__ import annotations

import pytest

from agentbus.conversations import Ask, Part
from agentbus.errors import ModelFailed
from agentbus.ledger import DEFAULT, Keep, Kind, Record, Rule, Rules, read_record
from agentbus.ledger._record_queue import RecordQueue
from agentbus.messaging._encoding._frames import NO_CAUSE, Cause, Frame
from agentbus.messaging._encoding._serialization import FAILURE_TYPE, LastPart, to_failure
from agentbus.wire.v1.tools_pb2 import ToolResult

PART, RESULT = Part.DESCRIPTOR.full_name, ToolResult.DESCRIPTOR.full_name
INBOX = "default.in.desk.ff"
"""Of a node whose epoch is 255."""
END = LastPart(parts=9).SerializeToString()
WITH_TEXT = Rules([Rule(type=PART, keep=Keep.WHOLE), *DEFAULT])


def intake(rules: Rules | None = None, whole: int = 1000) -> RecordQueue:
    return RecordQueue(rules or WITH_TEXT, room=100, whole=whole, clock=lambda: 7.0)


def told(queue: RecordQueue) -> list[Record]:
    return [read_record(entry) for entry, _ in queue.take(100)]


def frame(*parts: Part | None, request: int = 3, sequence: int = 10, begin: int = 1) -> Frame:
    """Parts of an answer; None for its end."""
    payloads = [END if part is None else part.SerializeToString() for part in parts]
    numbers = [0 if part is None else number for number, part in enumerate(parts, begin)]
    return Frame(PART, "anna", 1, 1, sequence, 5, payloads, answers=[request] * len(parts), parts=numbers, node="n")


def test_answer_in_parts_has_one_record() -> None:
    queue = intake()
    queue.take_sent(INBOX, frame(Part(text="two "), Part(tool="lookup"), Part(waits_for="money")))
    queue.take_sent(INBOX, frame(Part(text="another"), None, request=4, sequence=13))
    assert [Part.FromString(each.payload).text for each in told(queue)] == ["another"]
    queue.take_sent(INBOX, frame(Part(tool="count"), Part(text="books"), Part(tokens=7), None, sequence=15))
    (record,) = told(queue)
    whole = Part(text="two books", tool="lookup, count", tokens=7, waits_for="money")
    assert Part.FromString(record.payload) == whole
    assert (record.kind, record.agent, record.cause) == (Kind.SENT, "anna", ":255:3")
    assert record.message_id == "anna:1:18", "that of the end, as agentbus why calls the answer"


def test_answer_names_a_requester_that_was_recorded() -> None:
    queue = intake()
    asked = Record(at_us=1, kind=Kind.RECEIVED, agent="anna", peer="bert", message_id="bert:255:3", first="eve:9:1")
    queue.put_received(asked, b"", None)
    queue.take_sent(INBOX, frame(Part(text="yes"), None))
    answer = told(queue)[-1]
    assert (answer.peer, answer.cause, answer.first) == ("bert", "bert:255:3", "eve:9:1")


def test_long_answer_is_whole_in_several_records() -> None:
    queue = intake(whole=30)
    queue.take_sent(INBOX, frame(*(Part(text=f"word {number} ") for number in range(9)), None))
    texts = [Part.FromString(each.payload).text for each in told(queue)]
    assert len(texts) == 3
    assert "".join(texts) == "".join(f"word {number} " for number in range(9))


def test_answer_is_whole_where_records_are_short() -> None:
    queue = intake(whole=32_768)
    queue.max_entry = 1000  # as in a bucket
    words = [f"word {number} " for number in range(100)]
    queue.take_sent(INBOX, frame(*(Part(text=word) for word in words), None))
    assert "".join(Part.FromString(each.payload).text for each in told(queue)) == "".join(words)


def test_answer_that_does_not_end_is_recorded() -> None:
    queue = intake()
    queue.take_sent(INBOX, frame(Part(text="I think")))
    queue.take_begun(after_s=1.0)
    assert told(queue) == []
    queue.take_begun()
    assert [Part.FromString(each.payload).text for each in told(queue)] == ["I think"]
    queue.take_sent(INBOX, frame(Part(text=" so"), begin=2))
    payload = to_failure(ModelFailed("it is gone")).SerializeToString()
    queue.take_sent(INBOX, Frame(FAILURE_TYPE, "anna", 1, 1, 20, 6, [payload], answers=[3]))
    (record,) = told(queue)
    assert (Part.FromString(record.payload).text, record.outcome, record.type) == (" so", "ModelFailed", PART)


def test_rules_and_secrets_hold_for_answers() -> None:
    for rules, size in ((Rules(secrets=[PART]), 5), (Rules([Rule(type="shop.*", keep=Keep.WHOLE)]), None)):
        queue = intake(rules)
        queue.take_sent(INBOX, frame(Part(text="PIN"), None))
        assert [(each.size, each.payload, each.digest) for each in told(queue)] == ([(size, b"", b"")] if size else [])


def test_end_of_an_answer_in_parts_is_no_message_of_its_type() -> None:
    queue = intake(Rules([Rule(keep=Keep.WHOLE)]))
    prices = Frame("shop.Price", "anna", 1, 1, 1, 5, [b"1", b"2", END], answers=[3] * 3, parts=[1, 2, 0], node="n")
    queue.take_sent(INBOX, prices)
    assert [each.payload for each in told(queue)] == [b"1", b"2"]


def test_sent_messages_have_their_causes() -> None:
    queue = intake()
    causes = [(NO_CAUSE, 1), (Cause("bert:2:5", "eve:3:1"), 2)]
    queue.take_sent("s", Frame("shop.Order", "anna", 1, 2, 1, 5, [b"1", b"2", b"3"], causes=causes))
    expected = [("", ""), ("bert:2:5", "eve:3:1"), ("bert:2:5", "eve:3:1")]
    assert [(each.cause, each.first) for each in told(queue)] == expected


@pytest.mark.parametrize("kind", [Kind.SENT, Kind.RECEIVED])
def test_conversations_are_kept_as_digests_and_tools_payloads_not_at_all(kind: Kind) -> None:
    rules = Rules()
    assert rules.keep(kind, "", Ask.DESCRIPTOR.full_name) is Keep.DIGEST
    assert rules.keep(kind, "", PART) is Keep.DIGEST
    assert rules.keep(kind, "", RESULT) is Keep.FACTS
    assert rules.keep(kind, "", "agentbus.wire.v1.CallTool") is Keep.FACTS

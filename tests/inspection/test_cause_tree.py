"""The tree of causes: which questions find it, what is drawn of it, and how nodes tell of it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentbus._inspection._cause_tree import ANSWERS, CauseTree, records, rows
from agentbus._inspection._chain_search import Chain
from agentbus.errors import Busy
from agentbus.messaging._encoding._serialization import FAILURE_TYPE, Cause, Frame, to_failure
from agentbus.messaging._pipeline._causality_log import LEFT_TYPE, CauseHistory, SentAnswer, SentMessage
from agentbus.runtime._causality_queries import (
    BATCH,
    MOST_ASKED,
    WAITING,
    CauseResponder,
    End,
    found,
    question_about,
    questions_for_answers,
    read,
    written,
)
from harness.waiting import until
from tests.wire import wire

NODE = 1_870_000_000_000_000_000
"""The epoch of the node that all messages of these tests come from."""


def own(number: int) -> str:
    return f"a:{NODE}:{number}"


def sent(
    causes: CauseHistory, number: int, cause: str = "", first: str = "", *, at_us: int = 0, asks: bool = True
) -> None:
    """Keeps message `number`."""
    deadlines = [500] if asks else []
    led = [(Cause(cause, first or cause), 1)] if cause else []
    frame = Frame("t.Ask", "a", NODE, 1, number, at_us or 1000 * number, [b""], deadlines, [], [], causes=led)
    causes.sent("r.to.b.t-Ask" if asks else "r.ev.t-Ask.x.y", frame)


def answered(
    causes: CauseHistory, request: int, number: int, *, agent: str = "b", error: Exception | None = None
) -> None:
    payload = to_failure(error).SerializeToString() if error else b""
    kind = FAILURE_TYPE if error else "t.Reply"
    frame = Frame(kind, agent, NODE + 1, 2, number, 1000 * request + 2500, [payload], [], [], [request])
    causes.sent(f"r.in.n1.{NODE:x}", frame)


def explored(wanted: str, nodes: Mapping[str, CauseHistory]) -> tuple[Chain, int]:
    """The chain after as many rounds of questions as it needs, and their number."""
    chain, rounds = Chain(wanted), 0
    while questions := chain.questions():
        rounds += 1
        for question in questions:
            for node, causes in nodes.items():
                entries = found(causes, question)
                assert entries is not None
                chain.take([written(node, entry) for entry in entries if entry is not None])
                chain.take([written(node, End(0)), b"what others say"])
    return chain, rounds


def drawn(chain: Chain, limit: int = 1000) -> list[str]:
    return [f"{message} | {ended}" for _, message, _, ended in rows(chain, CauseTree(chain), "r", limit)]


def test_the_tree_is_the_same_whichever_of_its_messages_is_asked_for() -> None:
    n1, n2 = CauseHistory(), CauseHistory()
    sent(n1, 1)
    sent(n1, 2, own(1))
    sent(n1, 3, own(2), own(1), asks=False)
    sent(n1, 4, own(1))
    sent(n1, 5)  # another chain
    answered(n2, 1, 11)
    answered(n2, 2, 12, error=Busy("later"))
    lines = [
        "a asks b: t.Ask | after 2.5 ms",
        "├─ a asks b: t.Ask | Busy: later, after 2.5 ms",
        "│  └─ a publishes t.Ask to x.y | ",
        "└─ a asks b: t.Ask | none known",
    ]
    asked = {own(1): (0, 2), own(2): (1, 3), own(3): (2, 3), own(4): (3, 3), f"b:{NODE + 1}:12": (1, 4)}
    for wanted, (place, most) in asked.items():
        chain, rounds = explored(wanted, {"n1": n1, "n2": n2})
        marked = [line.replace(" | ", " <-- | ") if index == place else line for index, line in enumerate(lines)]
        assert drawn(chain) == marked
        assert rounds <= most


def test_messages_that_nobody_has_kept_are_known_by_their_ids() -> None:
    causes = CauseHistory()
    sent(causes, 2, own(1))
    sent(causes, 4, own(3), own(1))
    sent(causes, 5, "invoice 7", own(1))
    for wanted in (own(1), own(2), own(3)):
        chain, _ = explored(wanted, {"n1": causes})
        assert [line.replace(" <--", "") for line in drawn(chain)] == [
            "a message from a that no node stored | ",
            "├─ a asks b: t.Ask | none known",
            "├─ a message from a that no node stored | ",
            "│  └─ a asks b: t.Ask | none known",
            "└─ a message from another client that no node stored | ",
            "   └─ a asks b: t.Ask | none known",
        ]
    first, *_ = records(chain, CauseTree(chain))
    assert first == {"id": own(1), "wanted": False, "sender": "a", "known": False, "answers": []}
    assert not explored("nobody:1:1", {"n1": causes})[0].known


def test_of_a_message_whose_sender_has_ended_its_answers_and_what_it_caused_are_known() -> None:
    """The other node keeps no message of the one that ended: that one was alone on a node."""
    causes = CauseHistory()
    answered(causes, 1, 11, error=Busy("later"))
    answered(causes, 7, 12)
    led = Frame("t.Ask", "b", NODE + 1, 2, 20, 5000, [b""], [500], [], [], causes=[(Cause(own(1), own(1)), 1)])
    causes.sent("r.to.c.t-Ask", led)
    lines = ["a message from a to b that no node stored <-- | Busy: later", "└─ b asks c: t.Ask | none known"]
    for wanted in (own(1), f"b:{NODE + 1}:11"):
        chain, rounds = explored(wanted, {"n1": causes})
        assert drawn(chain) == lines
        assert rounds <= 3
    record, _ = records(chain, CauseTree(chain))
    assert (record["id"], record["wanted"], record["known"]) == (own(1), True, False)
    assert [(answer["agent"], answer["error"]) for answer in record["answers"]] == [("b", "Busy: later")]
    below, _ = explored(f"b:{NODE + 1}:20", {"n1": causes})
    assert drawn(below) == [lines[0].replace(" <--", ""), lines[1].replace(" |", " <-- |")]
    alone, _ = explored(own(7), {"n1": causes})
    assert drawn(alone) == ["a message from a to b that no node stored <-- | answered"]
    nameless, _ = explored(f"b:{NODE + 1}:12", {"n1": causes})
    assert drawn(nameless) == ["a message to b that no node stored <-- | answered"]


def test_a_requester_that_has_stopped_waiting_is_told_from_an_answer() -> None:
    def ended(*answers: SentAnswer) -> list[str]:
        causes = CauseHistory()
        sent(causes, 1)
        chain, _ = explored(own(1), {"n1": causes})
        chain.take([written("n2", answer) for answer in answers])
        return drawn(chain)

    left = SentAnswer("b:7:1", LEFT_TYPE, 2_501_000, f"{NODE}:1", "", 3)
    given = SentAnswer("c:7:2", "t.Reply", 3000, f"{NODE}:1", "", 0)
    stopped = "the requester had stopped waiting"
    assert ended(left) == [f"a asks b: t.Ask <-- | {stopped} after 3 parts and 2.5 s"]
    assert ended(left._replace(parts=0)) == [f"a asks b: t.Ask <-- | {stopped} after 2.5 s"]
    assert ended(left._replace(parts=1, at_us=0)) == [f"a asks b: t.Ask <-- | {stopped} after 1 part"]
    assert ended(left, given) == [
        "a asks b: t.Ask <-- | 1 answer, 1 not waited for",
        ". c | after 2 ms",
        f". b | {stopped} after 3 parts and 2.5 s",
    ]


def test_an_answer_to_no_agent_belongs_to_no_message() -> None:
    chain = Chain("invoice 7")
    chain.take([written("n1", SentAnswer("b:7:1", "t.Reply", 1, "-1:5", "", 0))])
    assert not chain.known


def test_of_many_answers_the_first_are_shown_and_all_are_told() -> None:
    causes = CauseHistory()
    sent(causes, 1)
    for number in range(ANSWERS + 5):
        answered(causes, 1, 100 + number, agent=f"agent-{number}")
    chain, _ = explored(own(1), {"n1": causes})
    lines = drawn(chain)
    assert lines[:2] == ["a asks b: t.Ask <-- | 15 answers", ". agent-0 | after 2.5 ms"]
    assert (len(lines), lines[-1]) == (2 + ANSWERS, ". 5 more answers | ")
    (record,) = records(chain, CauseTree(chain))
    assert [answer["agent"] for answer in record["answers"]] == [f"agent-{number}" for number in range(ANSWERS + 5)]


def test_of_too_many_messages_those_near_the_wanted_one_are_shown() -> None:
    causes = CauseHistory()
    sent(causes, 1)
    for number in range(2, 1002):
        sent(causes, number, own(1))
    sent(causes, 2000, own(900), own(1))
    sent(causes, 2001, own(2000), own(1))
    chain, _ = explored(own(2000), {"n1": causes})
    assert CauseTree(chain).size == 1003
    assert drawn(chain, 5) == [
        "a asks b: t.Ask | none known",
        "├─ a asks b: t.Ask | none known",
        "├─ a asks b: t.Ask | none known",
        "│  └─ a asks b: t.Ask <-- | none known",
        "│     └─ a asks b: t.Ask | none known",
        "└─ 998 more, and what they have caused | ",
    ]


@given(
    causes=st.lists(st.integers(0, 30), min_size=1, max_size=30),
    lost=st.sets(st.integers(1, 30)),
    wanted=st.integers(1, 30),
    limit=st.integers(1, 40),
)
def test_every_message_that_leads_to_the_first_is_there_once(
    causes: Sequence[int], lost: set[int], wanted: int, limit: int
) -> None:
    """Message 0 is the first. The others are caused by any, also by later ones and in circles, as liars may say."""
    node = CauseHistory()
    sent(node, 0)
    for number, cause in enumerate(causes, 1):
        if number not in lost:
            sent(node, number, own(cause), own(0))
    chain, _ = explored(own(wanted), {"n1": node})
    tree = CauseTree(chain)
    branches = [branch.id for branch in tree.branches(tree.size)]
    assert len(set(branches)) == len(branches) == tree.size
    above = {own(number): own(cause) for number, cause in enumerate(causes, 1) if number not in lost}
    for place, here in enumerate(branches):
        assert place == 0 or above.get(here, own(0)) in branches[:place]
    few = [branch.id for branch in tree.branches(limit) if not branch.hidden]
    assert set(few) <= set(branches)
    assert len(few) >= min(limit, tree.size)
    assert (tree.wanted in few) is (tree.wanted in branches)


# -- what is said ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff",
        b"[1]",
        b"{}",
        b"{" * 100_000,
        b'{"about":""}',
        b'{"about":7}',
        b'{"answers":[1]}',
        b'{"answers":null}',
    ],
)
def test_what_is_no_question_has_no_answer(body: bytes) -> None:
    assert found(CauseHistory(), body) is None


def test_odd_requests_in_a_question_are_left_out() -> None:
    causes = CauseHistory()
    answered(causes, 1, 11)
    question = {"answers": {"x": [1], "²": [1], "9" * 5000: [1], str(NODE + 5): [[1]], str(NODE): [1, 1]}}
    entries = found(causes, json.dumps(question).encode())
    assert entries is not None
    assert [entry.id for entry in entries if entry] == [f"b:{NODE + 1}:11"]


def test_what_is_told_is_read_again_and_all_else_is_left_out() -> None:
    message = SentMessage(own(1), "t.Ask", "r.to.b.t-Ask", 5, 1, "", "", "trip", asks=True)
    answer = SentAnswer("b:1:1", "t.Reply", 5, f"{NODE}:1", "ValueError: \x1b[31m\ud800", 0)
    for told in (message, answer, End(7)):
        body = written("n1", told)
        assert read(body) == ("n1", told)
        for name in (*told._fields, "node"):
            value = json.loads(body)
            for wrong in (None, 1.5, [], {}):
                assert read(json.dumps({**value, name: wrong}).encode()) is None
    for at_us in (-1, 1 << 60):
        assert read(written("n1", message._replace(at_us=at_us))) is None


def test_many_requests_are_asked_for_in_several_questions() -> None:
    questions = questions_for_answers([own(number) for number in range(MOST_ASKED + 1)] + ["invoice 7"])
    assert [len(json.loads(question)["answers"][str(NODE)]) for question in questions] == [MOST_ASKED, 1]
    assert questions_for_answers([]) == []


async def test_a_node_tells_a_little_in_each_turn() -> None:
    causes = CauseHistory()
    for number in range(1, 1001):
        sent(causes, number, own(0))
    async with wire("memory://explaining") as client:
        heard: list[bytes] = []
        end = asyncio.Event()

        def hear(_subject: str, body: bytes, *_: object) -> None:
            heard.append(body)
            if b"told" in body:
                end.set()

        client.transport.subscribe("inbox", hear)
        explainer = CauseResponder("n1", client.transport, causes)
        explainer.answer(b"{}", "inbox")
        explainer.answer(question_about(own(0)), "inbox")
        turns = [0]

        def turn() -> None:
            turns[0] += 1
            if not end.is_set():
                asyncio.get_running_loop().call_soon(turn)

        turn()
        await end.wait()
        assert (len(heard), read(heard[-1])) == (1001, ("n1", End(1000)))
        assert turns[0] >= 1000 // BATCH
        for _ in range(WAITING + 5):
            explainer.answer(question_about("nobody"), "inbox")
        await until(lambda: len(heard) >= 1001 + WAITING)
        explainer.answer(question_about("nobody"), "inbox")
        explainer.close()
        await client.flush()
        assert len(heard) == 1001 + WAITING

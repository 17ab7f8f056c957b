"""One upload for many receivers: what is sent to all, to one, or not again."""

from __future__ import annotations

from agentbus.content._cid import RAW, cid_of
from agentbus.content.transfer._model import UNIT, Piece
from agentbus.content.transfer._multicast import BEHIND_S, GONE_S, DeliveryMode, MulticastSender

BLOCK = 8 * UNIT
ONE = Piece(cid_of(RAW, b"one"), 0, 4 * UNIT)
TWO = Piece(cid_of(RAW, b"two"), 0, 4 * UNIT)


def heard_by(*receivers: str, room: int = 4 * UNIT) -> MulticastSender:
    sharing = MulticastSender()
    for receiver in receivers:
        sharing.tell(receiver, 0, room, 0.0)
    return sharing


def test_a_piece_goes_to_a_single_listener_alone() -> None:
    assert heard_by("a").way("a", ONE, 0, 0.0) is DeliveryMode.ALONE


def test_a_piece_that_must_come_alone_does() -> None:
    assert heard_by("a", "b").way("a", ONE._replace(alone=True), 0, 0.0) is DeliveryMode.ALONE


def test_a_piece_is_sent_to_all_once() -> None:
    sharing = heard_by("a", "b")
    assert sharing.way("a", ONE, 0, 0.0) is DeliveryMode.ALL
    position = sharing.share(ONE, BLOCK)
    assert sharing.way("b", ONE, 0, 0.0) is DeliveryMode.SENT
    assert sharing.way("b", ONE, position, 0.0) is DeliveryMode.ALONE, "it asked after it should have heard it"


def test_who_comes_late_gets_alone_what_was_sent_before() -> None:
    sharing = heard_by("a", "b")
    sharing.share(ONE, BLOCK)
    sharing.tell("late", 0, BLOCK, 0.0)
    assert sharing.way("late", ONE, 0, 0.0) is DeliveryMode.ALONE


def test_who_comes_in_the_middle_of_a_block_gets_its_beginning() -> None:
    sharing = heard_by("a", "b")
    sharing.share(ONE, BLOCK)
    sharing.tell("late", 0, BLOCK, 0.0)
    sharing.share(ONE._replace(at=4 * UNIT), BLOCK)
    assert sharing.way("late", ONE, 0, 0.0) is DeliveryMode.ALONE
    assert sharing.way("late", ONE._replace(at=4 * UNIT), 0, 0.0) is DeliveryMode.SENT


def test_what_several_came_too_late_for_is_sent_to_all_again() -> None:
    sharing = heard_by("a", "b")
    sharing.share(ONE, BLOCK)
    sharing.tell("late", 0, BLOCK, 0.0)
    sharing.tell("later", 0, BLOCK, 0.0)
    assert sharing.way("late", ONE, 0, 0.0) is DeliveryMode.ALL
    sharing.share(ONE, BLOCK)
    assert sharing.way("later", ONE, 0, 0.0) is DeliveryMode.SENT


def test_nothing_is_sent_beyond_the_end_of_a_block_again() -> None:
    sharing = heard_by("a", "b")
    sharing.share(ONE, 100)
    assert sharing.sent == 100
    assert sharing.way("b", ONE._replace(length=8 * UNIT), 0, 0.0) is DeliveryMode.SENT


def test_all_wait_for_one_that_is_behind_and_it_has_to_leave() -> None:
    sharing = heard_by("a", "slow")
    position = 0
    for number in range(2):
        position = sharing.share(ONE._replace(at=number * 4 * UNIT), BLOCK)
    sharing.tell("a", position, BLOCK, 0.1)
    assert sharing.way("a", TWO, position, 0.1) is DeliveryMode.WAIT
    assert sharing.slow(0.1 + BEHIND_S) == []
    assert sharing.slow(0.2 + BEHIND_S) == ["slow"]
    sharing.leave("slow")
    sharing.tell("b", position, BLOCK, 0.1)
    assert sharing.way("a", TWO, position, 0.2 + BEHIND_S) is DeliveryMode.ALL


def test_a_listener_that_says_nothing_is_not_waited_for() -> None:
    sharing = heard_by("a", "b", "gone")
    position = sharing.share(ONE, BLOCK)
    sharing.share(ONE._replace(at=4 * UNIT), BLOCK)
    now = GONE_S + 0.1
    for receiver in "ab":
        sharing.tell(receiver, 2 * position, BLOCK, now)
    assert sharing.way("a", TWO, 2 * position, now) is DeliveryMode.ALL
    assert len(sharing) == 2

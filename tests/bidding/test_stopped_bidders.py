"""The replies that a node keeps for its stopped bidders."""

from agentbus.runtime._jobs._open_bids import SentReplies
from agentbus.runtime._jobs._stopped_bidders import KEEP_S, AnsweredAwards, StoppedBidders

from .farm import Chore

JOB = ("buyer", 1, 10)
AWARD = 11


def answered(number):
    replies = SentReplies()
    replies.put(JOB, Chore(number=number))
    return AnsweredAwards({JOB: AWARD}, replies)


def test_reply_belongs_to_one_agent_and_one_award():
    stopped = StoppedBidders()
    stopped.keep("a", "work", answered(1), 0)
    stopped.keep("a", "other", AnsweredAwards({}, SentReplies()), 0)
    stopped.keep("b", "work", answered(2), 0)
    assert [stopped.reply_to(name, JOB, AWARD).number for name in "ab"] == [1, 2]
    assert stopped.reply_to("a", JOB, AWARD + 1) is None
    assert stopped.reply_to("c", JOB, AWARD) is None


def test_replies_expire_unless_their_agent_has_ended_another_job():
    stopped = StoppedBidders()
    for name, now in [("a", 0), ("b", 1), ("a", 5), ("c", KEEP_S + 2)]:
        stopped.keep(name, "work", answered(1), now)
    assert [name for name in "abc" if stopped.reply_to(name, JOB, AWARD)] == ["a", "c"]

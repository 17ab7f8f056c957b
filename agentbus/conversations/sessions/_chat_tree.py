"""The states of a named chat after its last turns. This module does no I/O.

A user may regenerate an answer or edit a question, and chat programs request titles under the chat's name. Each of
these starts a branch. A state is found by the digests of the client's history and question, and by its answer. States
share equal messages, and the whole tree is compressed.

A client with a history limit leaves out the oldest messages, which changes the digest of every prefix. Each state
therefore also has the digests of its last messages, and matches a history that is a suffix of its chat.

Nothing distinguishes a request for a title from a question, except that nobody continues it. States therefore compete
for room only with states of the same kind: continued, paused or neither, and first or later turns. A
state that only such requests have continued is a kind of its own, so it never evicts an earlier turn of the chat.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise

from .._wire_messages import Ask
from ._codec import ChatTurn, SessionTree
from ._supplied_history import ChatDigests, without_spaces

CONTINUED = 32
"""The number of kept states from which the chat was continued."""
ENDS = 8
"""The number of kept states of each other kind."""
FILE_DISCOUNT = 16
"""This many bytes of images and large values count as one byte of messages."""
DIGEST_BYTES = 12
REASONING = re.compile(r"<(think|thinking|reasoning|details)\b.*?(?:</\1>|\Z)", re.DOTALL)
"""Chat programs remove or reformat the reasoning with which some models start an answer."""


@dataclass(frozen=True, slots=True, eq=False)
class ChatState:
    """What one turn has left.

    Attributes:
        messages: The encoded messages. There are none if the turn has stored nothing.
        answers: The texts that the client may have received, in UTF-8.
        files: The ids of the images and large values that the messages use.
        question: The text of the question, in UTF-8.
    """

    turn: ChatTurn
    messages: Sequence[bytes]
    answers: Sequence[bytes]
    files: Sequence[str]
    question: bytes = b""

    def texts(self) -> list[str]:
        return [_comparable(each.decode()) for each in self.answers]

    def quotes(self, question: str) -> bool:
        """Return whether this turn's question contains the given one as whole words."""
        return _words(question) in _words(self.question.decode(errors="replace"))


@dataclass(frozen=True, slots=True)
class PrefixMatch:
    """A state that covers the first `length` messages of a history. If `is_partial`, its answer is not among them.

    `shift` is the number of messages at the start of the state's own history that this history lacks.
    """

    state: ChatState
    length: int
    is_partial: bool = False
    shift: int = 0


class ChatTree:
    """The kept states, by the ids of their turns. The most recently used state is the last."""

    def __init__(self, data: bytes | None) -> None:
        tree = SessionTree.FromString(zlib.decompress(data) if data else b"")
        pieces = list(tree.pieces)
        self.states = {
            each.turn.id: ChatState(
                each.turn,
                [pieces[at] for at in accumulate(each.messages)],
                [pieces[at] for at in each.answers],
                each.files,
                pieces[each.question],
            )
            for each in tree.states
        }

    def encode(self) -> bytes:
        tree, places = SessionTree(), dict[bytes, int]()
        for each in self.states.values():
            messages = [places.setdefault(piece, len(places)) for piece in each.messages]
            answers = [places.setdefault(piece, len(places)) for piece in each.answers]
            question = places.setdefault(each.question, len(places))
            steps = [after - before for before, after in pairwise([0, *messages])]
            tree.states.add(turn=each.turn, messages=steps, answers=answers, files=each.files, question=question)
        tree.pieces.extend(places)
        return zlib.compress(tree.SerializeToString(), 1)

    def newest(self, asked: bytes) -> ChatState | None:
        """Return the last state that was stored for a history and a question."""
        return next((each for each in self._newest_first() if each.turn.asked == asked and each.messages), None)

    def match(self, messages: Sequence[Ask.Message], digests: Sequence[bytes]) -> PrefixMatch | None:
        """Find the longest prefix that has a state. `digests` has one digest for each prefix, from the empty one."""
        short, states = [each[:DIGEST_BYTES] for each in digests], self._newest_first()
        for at in reversed([at for at, each in enumerate(messages) if each.role == "user"]):
            answers = [each.text for each in messages[at + 1 : at + 2] if each.role == "assistant"]
            shown, end = _comparable("".join(answers)), at + 1 + len(answers)
            same = [each for each in states if each.turn.asked == short[at + 1]]
            reworded = _reworded(states, short[at], messages[at].text, shown)
            exact = without_spaces("".join(answers))
            same.sort(key=lambda each: all(without_spaces(text.decode()) != exact for text in each.answers))
            found = [
                *(PrefixMatch(each, end) for each in same if shown in each.texts() and each.turn.answered),
                *(PrefixMatch(each, end) for each in states if digests[end] in each.turn.chats),
                *(PrefixMatch(each, at + 1, True) for each in same if _may_start_with(each, shown)),
                *(PrefixMatch(each, end) for each in reworded if each.turn.answered),
                *(PrefixMatch(each, at + 1, True) for each in reworded),
                *(PrefixMatch(each, at + 1, True) for each in same if not each.turn.answered),  # shown is an error
                *(PrefixMatch(each, at + 1, True) for each in _stopped(states, short[at], messages[at].text, shown)),
            ]
            if found and found[0].state.messages:
                return self._extended(found[0], messages, short)
        return None

    def match_shortened(self, messages: Sequence[Ask.Message], digests: ChatDigests, start: int) -> PrefixMatch | None:
        """Find the last turn from position `start` that has a state, if the history lacks the chat's first messages."""
        owner = digests.prefixes[0][:DIGEST_BYTES]
        states = [each for each in self._newest_first() if each.turn.owner == owner and each.messages]
        for at in reversed(range(start, len(messages))):
            if messages[at].role != "user":
                continue
            recent = digests.recent(at)
            candidates = [each for each in states if _is_shortened(each.turn, recent, at)]
            if found := _match_turn(candidates, messages, at):
                return found
        if not start and messages and messages[0].role == "assistant":  # The limit has cut off this answer's question.
            shown = _comparable(messages[0].text)
            for each in states:
                if shown and each.turn.answered and shown in each.texts():
                    return PrefixMatch(each, 1, shift=each.turn.depth + 1)
        return None

    def _extended(self, match: PrefixMatch, messages: Sequence[Ask.Message], digests: Sequence[bytes]) -> PrefixMatch:
        """Follow the later turns of a reworded question, whose digests cover the earlier wording."""
        at = match.length
        if [each.role for each in messages[at : at + 2]] == ["user", "assistant"]:
            for each in self._newest_first():
                turn = each.turn
                follows = (turn.parent, turn.depth) == (match.state.turn.id, at) and turn.before != digests[at]
                is_candidate = follows and turn.answered and each.messages and each.quotes(messages[at].text)
                if is_candidate and _comparable(messages[at + 1].text) in each.texts():
                    return self._extended(PrefixMatch(each, at + 2), messages, digests)
        return match

    def add(self, state: ChatState, room: int, size_of: Callable[[str], int]) -> None:
        """Add a state, and evict others until each kind adds at most `room` bytes to its newest state."""
        state.turn.number = 1 + max((each.turn.number for each in self.states.values()), default=0)
        if state.messages and (parent := self.states.pop(state.turn.parent, None)):
            parent.turn.continued = True
            self.states[parent.turn.id] = parent
        self.states.pop(state.turn.id, None)
        self.states[state.turn.id] = state
        counted = set[bytes | str]()
        for states, count, exempt in self._kinds():
            left = room
            for position, each in enumerate(states):
                new = {*each.messages, *each.answers, *each.files, each.question} - counted
                if position >= exempt:
                    left -= sum(size_of(part) // FILE_DISCOUNT if isinstance(part, str) else len(part) for part in new)
                if position < count and left >= 0:
                    counted |= new
                else:
                    del self.states[each.turn.id]

    def _kinds(self) -> Iterator[tuple[list[ChatState], int, int]]:
        """Yield each kind's states, best first, the number that may stay, and the number that stay at any size."""
        states, ends = list(reversed(self.states.values())), dict[tuple[bool, ...], list[ChatState]]()
        continued = [each for each in states if each.turn.continued]
        inner = {each.turn.parent for each in continued}
        yield [each for each in continued if each.turn.id not in inner], CONTINUED, 1
        yield [each for each in continued if each.turn.id in inner], CONTINUED - 1, 0
        for each in (each for each in states if not each.turn.continued):
            ends.setdefault((not each.turn.paused, not each.turn.depth, not each.messages), []).append(each)
        for _, kind in sorted(ends.items()):
            # This is probably the end of the visible chat. A request for a title rarely has tool results.
            longest = max(reversed(kind), key=lambda each: (bool(each.turn.parent), _depth(each), len(each.messages)))
            yield list(dict.fromkeys([longest, *kind])), ENDS, 2

    def _newest_first(self) -> list[ChatState]:
        return sorted(self.states.values(), key=lambda each: -each.turn.number)


def _depth(state: ChatState) -> int:
    return state.turn.omitted + state.turn.depth


def _is_shortened(turn: ChatTurn, recent: bytes, length: int) -> bool:
    """Return whether a history of `length` messages and the turn's history are two suffixes of the same chat."""
    if length == turn.depth or length > turn.omitted + turn.depth:
        return False
    return turn.recent.endswith(recent) or recent.endswith(turn.recent)


def _match_turn(states: Sequence[ChatState], messages: Sequence[Ask.Message], at: int) -> PrefixMatch | None:
    """Return the state that has the client's question at this position, and its answer or the start of its answer."""
    question = messages[at].text
    answers = [each.text for each in messages[at + 1 : at + 2] if each.role == "assistant"]
    shown = _comparable("".join(answers))
    quoting = [each for each in states if each.quotes(question)]
    quoting.sort(key=lambda each: without_spaces(each.question.decode(errors="replace")) != without_spaces(question))
    for each in quoting:
        if each.turn.answered and shown in each.texts():
            return PrefixMatch(each, at + 1 + len(answers), shift=each.turn.depth - at)
    for each in quoting:
        if not each.turn.answered or _may_start_with(each, shown):
            return PrefixMatch(each, at + 1, is_partial=True, shift=each.turn.depth - at)
    return None


def _words(text: str) -> str:
    """Put one space around each word. Characters outside ASCII count singly, because some scripts use no spaces."""
    return " ".join(["", *re.findall(r"[A-Za-z0-9]+|\S", text), ""])


def _comparable(answer: str) -> str:
    return without_spaces(REASONING.sub("", answer))


def _reworded(states: Sequence[ChatState], before: bytes, question: str, shown: str) -> list[ChatState]:
    """Return the states that differ from the client's turn only in their question.

    Many turns may have one answer, such as "Done". If some of them quote the question, the others are not its turn.
    """
    if not shown or all(each.turn.before != before for each in states):
        return []
    answering = [each for each in states if shown in each.texts()]
    quoting = [each for each in answering if each.quotes(question)]
    return [each for each in quoting or answering if each.turn.before == before]


def _stopped(states: Sequence[ChatState], before: bytes, question: str, shown: str) -> list[ChatState]:
    """Return the states that quote the question, if their turn has failed or the client has a part of their answer."""
    quoting = [each for each in states if each.turn.before == before and question.strip() and each.quotes(question)]
    return [each for each in quoting if (_may_start_with(each, shown) if shown else not each.turn.answered)]


def _may_start_with(state: ChatState, shown: str) -> bool:
    return state.turn.answer_unknown or any(text.startswith(shown) for text in ("", *state.texts()))

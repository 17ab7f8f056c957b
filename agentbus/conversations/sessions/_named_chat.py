"""Chooses the state from which a turn of a named chat starts, and adds the turn's result to the chat's tree.

The session's history is a working copy of one state. A question that continues this state starts without reading the
tree. The head names the turn that wrote the working copy. If that turn died, the next turn adds the working copy to the
tree before it overwrites anything.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from hashlib import sha256

from .._chat_types import Said
from .._wire_messages import Ask
from ._chat_tree import DIGEST_BYTES, ChatState, ChatTree
from ._codec import ChatTurn, decode, encode
from ._files import files_of
from ._history_store import HistoryStore
from ._model import Head
from ._supplied_history import ChatDigests

ROOM = 1 << 20
"""The bytes that the states of one kind may add to a tree, unless the session's limit is greater."""


class NamedChat:
    """One turn's access to the tree.

    Attributes:
        turn: The description of this turn.
        is_fork: Whether another turn has already continued the state from which this turn starts.
        is_partial: Whether that state's last answer was removed, because the client has only a part of it.
        is_resumed: Whether this turn continues an unfinished run of the same question.
        is_undone: Whether this turn has taken its writes back.
        unfinished: The messages of an unfinished run that may have had the same question.
        replaced: The messages of each paused, unfinished run whose question the client has edited.
    """

    def __init__(self, archive: HistoryStore, ask: Ask, request: str, limit: int) -> None:
        self._archive, self._ask, self._room = archive, ask, max(ROOM, limit)
        self._digests = ChatDigests(ask)
        self._tree: ChatTree | None = None
        self.turn = ChatTurn(
            id=_id_of(request or archive.head.turn),
            before=self._digests.prefixes[-1][:DIGEST_BYTES],
            asked=self._digests.after("")[:DIGEST_BYTES],
            depth=len(ask.history.messages),
            owner=self._digests.prefixes[0][:DIGEST_BYTES],
            recent=self._digests.recent(len(ask.history.messages)),
        )
        self.is_fork = self.is_partial = self.is_resumed = self.is_undone = False
        self.unfinished: Sequence[Said] = ()
        self.replaced: list[Sequence[Said]] = []

    async def start(self, found: Head, stored: Sequence[Said]) -> tuple[Sequence[Said], int]:
        """Return the messages to start from, and the number of the client's messages that they cover."""
        last, everything = ChatTurn.FromString(found.writer) if found.writer else None, len(self._ask.history.messages)
        self._archive.writer = self.turn
        if found.request and found.request == self._archive.request:
            self.turn.parent, self.is_resumed = last.parent if last else b"", True
            self.turn.omitted = last.omitted if last else 0
            return stored, everything
        if last is None and found.chats:  # This reads a session that was stored before chats had a tree.
            last = ChatTurn(id=_id_of(found.turn), chats=found.chats, answered=True, depth=len(stored))
        if last is None:
            self.unfinished = stored
        elif not last.number:
            last.paused = last.answer_unknown = not last.answered
            await self._add(last, stored, ())
            await self._archive.mark(replace(self._archive.head, writer=last.SerializeToString()))
        if last and self._digests.prefixes[-1] in found.chats:
            self.turn.parent = last.id
            self.turn.omitted = last.omitted
            return stored, everything
        return await self._search()

    async def _search(self) -> tuple[Sequence[Said], int]:
        tree, messages = await self._loaded(), self._ask.history.messages
        if (own := tree.states.get(self.turn.id)) and own.messages:  # another turn ran while this one had no process
            self.turn.parent, self.is_resumed = own.turn.parent, True
            self.turn.omitted = own.turn.omitted
            return _messages(own), len(messages)
        if (same := tree.newest(self.turn.asked)) and not (same.turn.answered or same.turn.continued):
            self.unfinished = _messages(same)
        for each in tree.states.values() if messages else ():  # a first question may be a request for a title
            is_sibling = each.turn.before == self.turn.before and each.turn.asked != self.turn.asked
            if is_sibling and each.turn.paused and not each.turn.answered:
                self.replaced.append(_messages(each))
        match = tree.match(messages, self._digests.prefixes)
        match = tree.match_shortened(messages, self._digests, match.length if match else 0) or match
        if match is None:
            return (), 0
        self.turn.omitted = match.state.turn.omitted + match.shift
        self.turn.parent, self.is_fork = match.state.turn.id, match.state.turn.continued
        found, self.is_partial = _messages(match.state), match.is_partial
        return _without_answer(found) if match.is_partial else found, match.length

    async def resume(self) -> None:
        """Let the next write remove `unfinished` from the tree, so that its approvals are used only once."""
        tree, self.is_resumed = await self._loaded(), True
        if same := tree.newest(self.turn.asked):
            del tree.states[same.turn.id]
            self._stage(tree)

    async def finish(self, messages: Sequence[Said], answers: Collection[str]) -> None:
        """Store the state after this turn. `answers` has the texts that the client may have received."""
        head, turn = self._archive.head, self.turn
        has_written = ChatTurn.FromString(head.writer).id == turn.id
        has_state = (has_written or self.is_resumed) and not self.is_undone
        await self._add(turn, messages if has_state else (), answers, self._ask.text)
        if has_written:
            chats = sorted(map(self._digests.after, answers)) if turn.answered and has_state else ()
            head = replace(head, writer=turn.SerializeToString(), chats=tuple(chats))
        await self._archive.mark(head)

    async def _add(
        self, turn: ChatTurn, messages: Sequence[Said], answers: Collection[str], question: str = ""
    ) -> None:
        tree, own = await self._loaded(), [encode([each]) for each in messages if not each.pinned]
        texts = [each.encode("utf-8", "replace") for each in sorted(answers)]
        state = ChatState(turn, own, texts, sorted(files_of(messages)), question.encode())
        tree.add(state, self._room, lambda file: self._archive.files.entry(file).size)
        self._stage(tree)

    def _stage(self, tree: ChatTree) -> None:
        files = self._archive.files
        files.tree = files.put(tree.encode())
        files.in_tree = {file for each in tree.states.values() for file in each.files}

    async def _loaded(self) -> ChatTree:
        if self._tree is None:
            files = self._archive.files
            self._tree = ChatTree(await files.find(files.tree) if files.tree else None)
        return self._tree


def _id_of(request: str) -> bytes:
    return sha256(request.encode()).digest()[:8]


def _messages(state: ChatState) -> tuple[Said, ...]:
    return decode(b"".join(state.messages), "a branch of the session")


def _without_answer(messages: Sequence[Said]) -> Sequence[Said]:
    """Remove the last answer, which the part that the client has received replaces."""
    last = max((at for at, each in enumerate(messages) if each.role != "system"), default=0)
    is_answer = messages[last].role == "assistant" and not messages[last].calls
    return [*messages[:last], *messages[last + 1 :]] if is_answer else messages

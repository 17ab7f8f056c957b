"""Fits the history of a turn into the model's context window, and retries after a refusal that the history caused.

All changes are made to a draft. The draft replaces the stored history only when the model answers, so a question that
cannot be answered changes nothing. Sizes are in bytes, and the server's own counts convert them to tokens.

The model summarizes the messages that are dropped. If these messages exceed the context by themselves, they are sent in
portions, each preceded by the summary of the earlier portions.

A quarter of the context is reserved for the answer, or `longest` tokens if that is less. The size of a request is
estimated from the server's count for the previous request. If a summary fails or takes more than 60 seconds, the turn
fails, and the history stays as it was.

Tool results that do not fit into the context are sent in a shorter version, and the session keeps the longer version.
If an answer fills the context by itself, the next turn sends only its end, so that the model can continue from there.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from itertools import groupby

from ..errors import AnswerCutOff, ModelRefused
from ._chat_types import (
    AnswerPiece,
    AnswerProgress,
    Call,
    Provider,
    Said,
    Scale,
    ToolDefinition,
    Usage,
    bytes_of,
    cut,
    head,
    request_size,
    shared,
    size_of,
)
from ._history_repair import repaired, unanswered, unread, withholding
from ._turn_history import TurnHistory
from .models._context_overflow_errors import overflow_in
from .sessions import Session, SessionFull
from .sessions._history_trimming import oldest
from .sessions._image_attachments import without_images
from .sessions._session import ASKED

SUMMARIZE = (
    "Summarize the conversation so far in a few sentences, for yourself: what the user wants, what was found out and"
    " decided, and what is open."
)
LONGEST = 16 << 10
"""Maximum bytes of a summary."""
SMALLEST = 256
"""A request below this many bytes is not shortened further after an overflow."""


UNLIMITED = 1 << 60
CERTAINLY = 1.5
"""A question is refused without a request if its estimate exceeds the stated context by this factor."""


@dataclass(slots=True)
class ContextWindow:
    """What a node knows about the size of one model's context window.

    Attributes:
        stated: The tokens given by ``Model(context=...)``, or 0.
        longest: The maximum tokens of an answer, or 0 for no limit.
        learned: The tokens named in the server's last overflow error, or 0.
    """

    stated: int = 0
    longest: int = 0
    learned: int = 0

    @property
    def tokens(self) -> int:
        """The size of the context window, or 0 if it is unknown."""
        return min(filter(None, (self.stated, self.learned)), default=0)

    def room(self, scale: Scale) -> int:
        """Return the maximum bytes of a request. Up to a quarter of the context is left for the answer."""
        if not self.tokens:
            return UNLIMITED
        return scale.size_of(self.tokens - min(self.tokens // 4, self.longest or self.tokens))


class ContextFitter:
    """A `Provider` for one round of a turn. It is given the instructions, and adds the history that fits.

    Attributes:
        size: bytes of the last request; 0 if none was made in this process.
    """

    def __init__(self, model: Provider, session: Session, memory: TurnHistory, window: ContextWindow) -> None:
        self.size = 0
        self._model = model
        self._session = session
        self._memory = memory
        self._window = window
        self._draft: tuple[Said, ...] = ()
        self._scale = Scale()
        self._room = UNLIMITED
        self._old_images = True

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece | None]:
        """See `Provider`. Raises `SessionFull` if the history is too long, and the session refuses to shorten it."""
        self._draft = await self._session.within_limit(self._memory.history())
        self._scale = Scale.of(self._draft)
        self._room = self._window.room(self._scale)
        overflow: ModelRefused | None = None
        while True:
            request = repaired([*messages, *await self._fitted(request_size(messages, offers))])
            self._check(request_size(request, offers), overflow)
            begun = False
            try:
                async with aclosing(self._model.chat(await self._loaded(request), offers, longest)) as pieces:
                    async for piece in pieces:
                        if not begun:
                            begun = True
                            self._memory.propose(self._draft)
                        if isinstance(piece, Usage) and piece.asked > self._window.learned:
                            self._window.learned = 0  # the server's context has grown
                        if not isinstance(piece, AnswerProgress):
                            yield piece
                return
            except ModelRefused as error:
                overflow = error if not begun and self._learns(error) else None
                if overflow is None and (begun or not self._withholds()):
                    raise

    def _check(self, size: int, overflow: ModelRefused | None) -> None:
        """Raise if a request of this size cannot succeed."""
        tokens, stated = self._scale.tokens_of(size), self._window.stated
        stuck = overflow is not None and size >= self.size
        self.size = size
        has_history = any(each.role == "assistant" for each in self._draft)
        if self._session.overflow == "refuse" and has_history and (stuck or 0 < stated < tokens):
            raise SessionFull(
                f"session {self._session.name!r} exceeds the model's context, and has overflow='refuse'. Use"
                " overflow='summarize' or 'drop_oldest', a shorter question, or another session"
            ) from overflow
        if overflow is not None and stuck:
            raise overflow
        if 0 < CERTAINLY * stated < tokens:
            raise ModelRefused(
                f"the question has about {tokens} tokens with its instructions and tools, and the model's context has"
                f" {stated}. Ask a shorter question"
            )

    def _learns(self, error: ModelRefused) -> bool:
        """Return whether the error is an overflow, and if so, make the next request smaller."""
        overflow = overflow_in(error)
        if overflow is None:
            return False
        if overflow.asked:
            self._scale = Scale(self.size, overflow.asked)
        self._window.learned = overflow.context or self._window.learned
        self._room = min(self._window.room(self._scale), self.size * 3 // 4)
        return True

    def _withholds(self) -> bool:
        """Leaves out the earlier messages that the server may have refused, and returns whether there are any."""
        if suspects := unanswered(self._draft) or unread(self._draft):
            self._draft = withholding(self._draft, suspects)
            return True
        tried, self._old_images = not self._old_images, False
        return not tried and any(each.images for each in self._draft[: _last_question(self._draft)])

    async def _loaded(self, request: Sequence[Said]) -> Sequence[Said]:
        if not self._old_images:
            last = _last_question(request)
            request = [*map(without_images, request[:last]), *request[last:]]
        return await self._session.attachments.loaded(request)

    async def _fitted(self, fixed: int) -> Sequence[Said]:
        """Shorten the draft, and return the messages to send. `fixed` is the size of the instructions and tools."""
        room = self._room - fixed
        if request_size(self._draft) <= room:
            return self._draft
        too_long = [position for position in unanswered(self._draft) if size_of(self._draft[position]) > room // 2]
        self._draft = withholding(self._draft, too_long)
        view, gone = shortened(self._draft, room, drop=self._session.overflow != "refuse")
        rest = [each for position, each in enumerate(view) if position not in gone]
        if not gone or request_size(rest) > room:
            return rest  # there is no room for a summary, so the stored history waits for the next turn
        self._draft = await self._session.without(self._draft, gone, room - request_size(rest))
        return _with_shorter_answer(_with_shorter_results(self._draft, room), room)


def shortened(messages: Sequence[Said], room: int, *, drop: bool = True) -> tuple[list[Said], frozenset[int]]:
    """Fit a history into `room` bytes. Return the messages with truncated texts, and the positions to leave out."""
    view = _with_shorter_results(messages, room)
    if request_size(view) <= room or not drop:
        return view, frozenset()
    view = _with_shorter_answer(view, room)
    return view, _dispensable(view, room)


def _last_question(messages: Sequence[Said]) -> int:
    return max((position for position, each in enumerate(messages) if each.role == "user"), default=0)


def _dispensable(messages: Sequence[Said], room: int) -> frozenset[int]:
    """Return the positions of the messages to drop.

    Half of the room is freed, so that this is rarely necessary. The previous turn stays if it fits beside a summary,
    because the question often refers to it.
    """
    sizes = list(map(size_of, messages))
    previous = _last_question(messages[: _last_question(messages)])
    older = frozenset(position for position in oldest(messages, sizes, room // 2) if position < previous)
    return older | oldest(messages, sizes, room * 5 // 6)


def _with_shorter_answer(messages: Sequence[Said], room: int) -> list[Said]:
    """Keep only the end of the previous answer if that answer fills the context.

    Such an answer was probably cut off, and the model needs its end in order to continue.
    """
    found, position = list(messages), _last_question(messages) - 1
    if (
        position >= 0
        and messages[position].role == "assistant"
        and bytes_of(messages[position].text) > room * 2 // 3 > 0
    ):
        end = messages[position].text.encode()[-(room // 2) :].decode("utf-8", "ignore")
        found[position] = replace(messages[position], text=f"[...]{end}", extra="")
    return found


def _with_shorter_results(history: Sequence[Said], room: int) -> list[Said]:
    """Truncate tool results so that the results of each round share a third of the room.

    If the history ends with results, these also get the room that is left.
    """
    if request_size(history) <= room:
        return list(history)
    found: list[Said] = []
    for are_results, group in groupby(history, lambda each: each.role == "tool"):
        messages = list(group)
        if are_results:
            is_last = len(found) + len(messages) == len(history)
            left = room - request_size([*found, *(replace(each, text="") for each in messages)]) if is_last else 0
            texts = shared([each.text for each in messages], max(room // 3, left))
            messages = [replace(each, text=text) for each, text in zip(messages, texts, strict=True)]
        found += messages
    return found


async def summary(model: Provider, messages: Sequence[Said], window: ContextWindow) -> str:
    """Ask the model for a summary of the messages. Raises `ModelFailed`."""
    left = [without_images(each) for each in messages]
    room, text = window.room(Scale.of(messages)), ""
    while left:
        before = [Said("user", ASKED), Said("assistant", text)] if text else []
        portion = _portion(left, room - request_size([*before, Said("user", SUMMARIZE)]))
        request = repaired([*before, *portion, Said("user", SUMMARIZE)])
        try:
            text = await _text(model, request, min(LONGEST, room // 8))
        except ModelRefused as error:
            room = min(room, request_size(request)) // 2
            if room < SMALLEST or not overflow_in(error):
                raise
        else:
            del left[: len(portion)]
    return text


def _portion(messages: Sequence[Said], room: int) -> list[Said]:
    """Return the first turns that fit. If even the first turn does not fit, truncate its messages."""
    end = size = 0
    for position, each in enumerate([*messages, Said("user", "")]):
        if each.role == "user" and position:
            if size > room and not end:
                return [_shorter(message, room // position) for message in messages[:position]]
            if size > room:
                break
            end = position
        size += size_of(each)
    return list(messages[:end])


def _shorter(message: Said, size: int) -> Said:
    calls = tuple(Call(c.id, c.name, c.arguments if bytes_of(c.arguments) < size else "{}") for c in message.calls)
    return replace(message, text=cut(message.text, size), calls=calls)


async def _text(model: Provider, request: Sequence[Said], longest: int) -> str:
    """Return the model's answer, up to `longest` bytes."""
    text = ""
    with suppress(AnswerCutOff):
        async with aclosing(model.chat(request, ())) as pieces:
            async for piece in pieces:
                if piece is None:
                    text = ""
                elif isinstance(piece, str):
                    text += piece
                    if bytes_of(text) > longest:
                        break
    if not text.strip():
        raise AnswerCutOff("the model wrote no summary")
    return head(text, longest)

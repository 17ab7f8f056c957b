# pyright: reportPrivateUsage=false
"""Repeats a framework's model request in a form that the server accepts.

The history is shortened by the same rules as for `Model`, but only after the server has reported an overflow. The turns
that an accepted request has left out are also dropped from the session when the history is stored.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence

from .._chat_types import Said, Scale, ToolDefinition, cut, request_size
from .._context_window import ContextWindow, shortened, summary
from ..models._context_overflow_errors import overflow_in
from ..sessions import SessionFull
from ..sessions._model import no_summarizer
from ._calls import ModelCall, TurnCosts
from ._chat_streams import checked_streams
from ._history import VIEW_BYTES, MessageFormat, NativeHistory


class TurnFitting:
    """What the model calls of one turn have learned about the context, and the summaries that they have made.

    Attributes:
        rooms: The bytes that a request may have, by the name of the model.
        has_dropped: Whether a request has left out earlier turns.
        ask: Sends one text to the model that the turn has used last, and returns its answer.
    """

    def __init__(self, history: NativeHistory, costs: TurnCosts) -> None:
        self.history = history
        self.rooms: dict[str, int] = {}
        self.has_dropped = False
        self.ask: Callable[[str], Awaitable[str]] | None = None
        self._costs = costs
        self._summaries: dict[tuple[str, ...], str] = {}
        self._session_name = history.session.name
        history.session.summarize = self._summarize

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[str]:
        """See `Provider`. The messages are sent as one text, because the framework's own tool calls are not at hand."""
        if self.ask is None:
            raise no_summarizer(self._session_name)
        try:
            yield await self.ask("\n\n".join(f"{each.role}: {each.text}" for each in messages))
        except Exception as error:
            raise self._costs.model_error(error) or error from None

    async def _summarize(self, messages: Sequence[Said]) -> str:
        questions = tuple(_questions(messages))
        if questions not in self._summaries:
            self._summaries[questions] = await summary(self, messages, ContextWindow())
        return self._summaries[questions]


class RequestFitter[M]:
    """Chooses the messages for each attempt at one model call.

    Args:
        turn: The state that the calls of the turn share.
        form: The framework's format.
        call: The call, whose length limit may be lowered.
        messages: The messages that the framework wants to send.
        fixed: The bytes of the instructions and tools.
    """

    def __init__(
        self, turn: TurnFitting, form: MessageFormat[M], call: ModelCall, messages: Sequence[M], fixed: int
    ) -> None:
        self._turn = turn
        self._session = turn.history.session
        self._format = form
        self._call = call
        self._messages = messages
        self._fixed = fixed
        self._room = turn.rooms.get(call._name, 0)
        self._views: list[Said] = []
        self._kept: dict[int, Said] = {}
        self._summary: list[Said] = []
        if self._room:
            self._plan()

    async def send[T](self, attempt: Callable[[Sequence[M]], Awaitable[T]]) -> T:
        """Return the result of the first attempt that the server accepts."""
        while True:
            await self.summarize()
            try:
                with checked_streams(self._call.longest):
                    result = await attempt(self.request())
            except Exception as error:
                if not self.repeats(error):
                    raise
            else:
                self.accepted()
                return result

    @property
    def wants_summary(self) -> bool:
        return self._session.overflow == "summarize" and bool(self._gone())

    async def summarize(self) -> None:
        """Summarize the turns that are left out, if the session asks for that."""
        if self.wants_summary:
            gone, room = self._gone(), self._room - self._size()
            self._summary = list(await self._session.without(gone, range(len(gone)), room))

    def request(self) -> Sequence[M]:
        """Return the messages to send."""
        if not self._room:
            return self._messages
        found: list[M] = []
        summary = self._summary
        for position, view in self._kept.items():
            if view.role != "system" and not view.pinned:
                found, summary = [*found, *map(self._format.plain, summary)], []
            message = self._messages[position]
            is_cut = view.text != self._views[position].text
            found.append(self._format.with_text(message, view.text) if is_cut else message)
        return found

    def repeats(self, error: Exception) -> bool:
        """Return whether another attempt can help. Raises `SessionFull` if the session refuses to be shortened."""
        if self._call.chunks:
            return False
        if self._call._lowers_limit(error):
            return True
        if (overflow := overflow_in(error)) is None:
            return False
        if not self._room:
            self._read()
        size = self._size()
        scale = Scale(size, overflow.asked) if overflow.asked else Scale()
        window = ContextWindow(longest=self._call.longest, learned=overflow.context)
        self._room = min(window.room(scale), size * 3 // 4)
        self._plan()
        if self._size() < size:
            return True
        if self._session.overflow == "refuse" and len(_questions(self._views)) > 1:
            raise SessionFull(
                f"session {self._session.name!r} exceeds the model's context, and has overflow='refuse'. Use"
                " overflow='summarize' or 'drop_oldest', a shorter question, or another session"
            ) from error
        return False

    def accepted(self) -> None:
        """Remember what the server has accepted."""
        if self._room:
            self._turn.rooms[self._call._name] = self._room
            self._turn.history.outgrown |= Counter(_questions(self._gone()))

    def _read(self) -> None:
        self._views = self._turn.history.with_pins([self._format.view(each) for each in self._messages])
        self._kept = dict(enumerate(self._views))

    def _plan(self) -> None:
        self._read()
        views, room = self._views, self._room - self._fixed
        gone = set(shortened(views, room, drop=self._session.overflow != "refuse")[1])
        last = max((position for position, each in enumerate(views) if each.role == "user"), default=0)
        while (end := max(gone, default=0)) > last and views[end].role == "assistant":
            gone.remove(end)  # a framework may keep each call of one answer in a message of its own
        kept = [position for position in range(len(views)) if position not in gone]
        rest = shortened([views[position] for position in kept], room, drop=bool(gone))[0]
        self._kept, self._summary = dict(zip(kept, rest, strict=True)), []
        self._turn.has_dropped |= bool(gone)

    def _size(self) -> int:
        return self._fixed + request_size([*self._kept.values(), *self._summary])

    def _gone(self) -> list[Said]:
        return [each for position, each in enumerate(self._views) if position not in self._kept]


def _questions(messages: Sequence[Said]) -> list[str]:
    """Return the questions in the form in which a session shows them."""
    return [cut(each.text, VIEW_BYTES) for each in messages if each.role == "user" and not each.pinned]

"""Has the model summarize the messages that are dropped from a session.

These messages may exceed the model's context by themselves. They are then read in portions, each of which follows the
summary of the portions before it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing, suppress
from dataclasses import replace

from ..errors import AnswerCutOff, ModelRefused
from ._chat_values import Call, Provider, Said
from ._fitting import Window
from ._repair import repaired
from ._sizes import Scale, bytes_of, cut, head, request_size, size_of
from .models._overflow import overflow_of
from .sessions._attachments import without_images
from .sessions._session import ASKED

SUMMARIZE = (
    "Summarize the conversation so far in a few sentences, for yourself: what the user wants, what was found out and"
    " decided, and what is open."
)
LONGEST = 16 << 10
"""Bytes of a summary, at most."""
SMALLEST = 256
"""Bytes of a request below which it is not made smaller after an overflow."""


async def summary(model: Provider, said: Sequence[Said], window: Window) -> str:
    """A summary of the messages. Raises `ModelFailed`."""
    left = [without_images(each) for each in said]
    room, text = window.room(Scale.of(said)), ""
    while left:
        before = [Said("user", ASKED), Said("assistant", text)] if text else []
        portion = _portion(left, room - request_size([*before, Said("user", SUMMARIZE)]))
        request = repaired([*before, *portion, Said("user", SUMMARIZE)])
        try:
            text = await _text(model, request, min(LONGEST, room // 8))
        except ModelRefused as error:
            room = min(room, request_size(request)) // 2
            if room < SMALLEST or not overflow_of(str(error)):
                raise
        else:
            del left[: len(portion)]
    return text


def _portion(said: Sequence[Said], room: int) -> list[Said]:
    """The first turns that fit. If the first turn does not, its messages are cut."""
    end = size = 0
    for position, each in enumerate([*said, Said("user", "")]):
        if each.role == "user" and position:
            if size > room and not end:
                return [_shorter(message, room // position) for message in said[:position]]
            if size > room:
                break
            end = position
        size += size_of(each)
    return list(said[:end])


def _shorter(said: Said, size: int) -> Said:
    calls = tuple(Call(c.id, c.name, c.arguments if bytes_of(c.arguments) < size else "{}") for c in said.calls)
    return replace(said, text=cut(said.text, size), calls=calls)


async def _text(model: Provider, request: Sequence[Said], longest: int) -> str:
    """The model's answer, or its first `longest` bytes."""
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

"""What is said in a conversation with a model. Frozen values, and the Protocol of whatever answers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol, TypeAlias

AROUND = 16
"""Bytes, or tokens at most, that a server adds around each message and tool."""
IMAGE = 4096
"""The bytes of text that an image counts as, and the tokens that a budget reserves for it."""
SHORTEST_RESULT = 80
"""Bytes that a tool's result keeps in any case: enough for the note that it was cut."""


Role: TypeAlias = Literal["system", "user", "assistant", "tool"]


@dataclass(frozen=True, slots=True)
class Call:
    """A model wants a tool to be called.

    Attributes:
        id: tells the calls of an answer apart.
        name: the tool's.
        arguments: an object in JSON, as the model wrote it: it may be wrong.
    """

    id: str
    name: str
    arguments: str


@dataclass(frozen=True, slots=True)
class Image:
    """An attachment of a user's message.

    Attributes:
        media_type: ``image/png``, for example.
        cid: the address of the session's own copy.
        data: the image itself, while it is on its way to a model. Sessions do not store this field.
    """

    media_type: str
    cid: str = ""
    data: bytes = field(default=b"", compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Said:
    """One message of a conversation.

    Attributes:
        role: the speaker. What a tool returned stays in the role ``"tool"``, whatever it says.
        text: the words.
        calls: the tools that an assistant wants to be called.
        call_id: for a tool: the call that it answers.
        images: the attachments of a user's message.
        extra: the fields of an assistant's answer that agentbus does not know, such as signatures, in JSON.
        counted: for an assistant, the size of the request that it answers: bytes, and tokens as the server counted.
        withheld: whether a server has refused this message. It stays in the session, but is not sent again.
    """

    role: Role
    text: str
    calls: tuple[Call, ...] = ()
    call_id: str = ""
    images: tuple[Image, ...] = field(default=(), repr=False)
    extra: str = field(default="", compare=False, repr=False)
    counted: tuple[int, int] = field(default=(0, 0), compare=False, repr=False)
    withheld: bool = field(default=False, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Usage:
    """What an answer cost, in tokens: those of the question and those of the answer."""

    asked: int
    answered: int


@dataclass(frozen=True, slots=True)
class Offer:
    """A tool as a model sees it.

    Attributes:
        name: letters, digits, ``-`` and ``_``; up to 64.
        description: what it does, and when to use it.
        schema: of its arguments, in JSON Schema.
    """

    name: str
    description: str
    schema: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Extra:
    """The fields of an answer that agentbus does not know, in the form of `Said.extra`."""

    fields: str


@dataclass(frozen=True, slots=True)
class Progress:
    """The model has written `size` more bytes of reasoning or of tool arguments, which cost tokens but are not text."""

    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """What a caller chooses for one request.

    Attributes:
        settings: more fields of the request.
        schema: the JSON Schema of the answer; None for free text.
        timeout_s: the longest wait for the next chunk; 0 for the model's own limit.
    """

    settings: Mapping[str, Any] = field(default_factory=dict[str, Any])
    schema: Mapping[str, Any] | None = None
    timeout_s: float = 0.0


DEFAULTS = Options()
"""The options of a caller that chooses nothing."""

Heard: TypeAlias = str | Call | Usage | Extra | Progress
"""A piece of a model's answer."""


class Provider(Protocol):
    """Answers for a model."""

    def chat(
        self, said: Sequence[Said], offers: Sequence[Offer], longest: int = 0
    ) -> AsyncGenerator[Heard | None, None]:
        """The answer to what was said so far, piece by piece. None: it begins anew, because a process has died.

        Args:
            said: what was said so far, the oldest first.
            offers: the tools that the model may call.
            longest: tokens of the answer, where that is less than the model's own limit.

        Raises:
            AgentBusError: the model can't be reached, or its answer is broken.
        """
        ...


def bytes_of(text: str) -> int:
    """Bytes of the text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode("utf-8", "replace"))


def size_of(said: Said) -> int:
    """Bytes that a message adds to a request."""
    if said.withheld:
        return AROUND
    size = bytes_of(said.text) + AROUND
    if said.calls or said.extra or said.images:
        size += sum(bytes_of(call.name + call.arguments) + AROUND for call in said.calls)
        size += bytes_of(said.extra) + IMAGE * len(said.images)
    return size


def request_size(said: Sequence[Said], offers: Sequence[Offer] = ()) -> int:
    """Bytes of a request. No token is shorter than a byte, so this is also a limit of its tokens."""
    tools = sum(bytes_of(f"{offer.name}{offer.description}{offer.schema}") + AROUND for offer in offers)
    return sum(map(size_of, said)) + tools


@dataclass(frozen=True, slots=True)
class Scale:
    """Estimates tokens from one request that the server has counted: its `size` in bytes, and its `tokens`."""

    size: int = 0
    tokens: int = 0

    @classmethod
    def of(cls, said: Sequence[Said]) -> Scale:
        """The scale by the latest count in a history. Without one, a token has four bytes."""
        return next((cls(*each.counted) for each in reversed(said) if all(each.counted)), cls())

    @property
    def _per_byte(self) -> float:
        # A short request consists mostly of the server's template, so its ratio says little about further text.
        return (self.tokens + 250) / (self.size + 1000)

    def tokens_of(self, size: int) -> int:
        """The tokens of a request of so many bytes. They are never more than its bytes, whatever was counted."""
        return min(size, round(self.tokens + (size - self.size) * self._per_byte))

    def size_of(self, tokens: int) -> int:
        """The bytes of a request of so many tokens."""
        return max(tokens, round(self.size + (tokens - self.tokens) / self._per_byte))


def head(text: str, size: int) -> str:
    """The start of a text: whole characters of at most `size` bytes."""
    return text.encode("utf-8", "replace")[: max(size, 0)].decode("utf-8", "ignore")


def cut(text: str, size: int) -> str:
    """The text in at most `size` bytes, with a note at its end if something was left out."""
    if bytes_of(text) <= size:
        return text
    note = f"\n[cut here for lack of room: it had {len(text)} characters]"
    return head(text, size - len(note)) + note


def shared(texts: Sequence[str], room: int) -> list[str]:
    """The texts in `room` bytes together. Short ones stay whole, and the long ones share the rest equally."""
    sizes = sorted(map(bytes_of, texts))
    for number, size in enumerate(sizes):
        share = room // (len(sizes) - number)
        if size > share:
            return [cut(text, max(share, SHORTEST_RESULT)) for text in texts]
        room -= size
    return list(texts)

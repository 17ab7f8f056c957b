"""Immutable values of a conversation, the `Provider` protocol, and the measurement of requests. Pure.

Requests are measured in bytes. The server's token counts are used to convert bytes to tokens.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

AROUND = 16
"""The bytes that a server adds around each message and tool. This is also an upper bound in tokens."""
IMAGE = 4096
"""The bytes of text that an image counts as, and the tokens that a budget reserves for it."""
SHORTEST_RESULT = 80
"""Minimum bytes that remain of a tool result, which is enough for the note that it was truncated."""


type Role = Literal["system", "user", "assistant", "tool"]


@dataclass(frozen=True, slots=True)
class Call:
    """A tool call that a model requests.

    Attributes:
        id: An id that is unique within the answer.
        arguments: A JSON object as the model wrote it, which may be invalid.
    """

    id: str
    name: str
    arguments: str


@dataclass(frozen=True, slots=True)
class Image:
    """An image attached to a user message.

    Attributes:
        media_type: For example ``image/png``.
        cid: The address of the session's copy.
        data: The bytes while they are sent to a model, which sessions do not store.
    """

    media_type: str
    cid: str = ""
    data: bytes = field(default=b"", compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Said:
    """One message of a conversation.

    Attributes:
        role: The author, which is always ``"tool"`` for a tool result.
        calls: The assistant's tool calls.
        call_id: The id of a tool result's call.
        images: The user's attachments.
        extra: An answer's unrecognized fields, such as signatures, as JSON.
        counted: The size of an answer's request, in bytes and in the server's tokens.
        withheld: Whether a server refused the message, so that it is not sent again.
        native: The message as JSON of a `Hosted` agent's framework.
        native_turn: The id of the `Hosted` turn that ended here.
        pinned: Whether the message belongs to the exchange with `Ask.system_messages`, which survives shortening.
        blobs: The ids of large values that are stored outside `native`.
        attempt: Identifies the attempt of an entity's handler that has added the message.
    """

    role: Role
    text: str
    calls: tuple[Call, ...] = ()
    call_id: str = ""
    images: tuple[Image, ...] = field(default=(), repr=False)
    extra: str = field(default="", compare=False, repr=False)
    counted: tuple[int, int] = field(default=(0, 0), compare=False, repr=False)
    withheld: bool = field(default=False, compare=False, repr=False)
    native: str = field(default="", compare=False, repr=False)
    native_turn: str = field(default="", compare=False, repr=False)
    pinned: bool = field(default=False, compare=False, repr=False)
    blobs: tuple[str, ...] = field(default=(), compare=False, repr=False)
    attempt: str = field(default="", compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class Usage:
    """The token usage of a model call.

    Attributes:
        asked: All input tokens.
        answered: The output tokens.
        cached: The input tokens that the server has read from its prompt cache.
        cache_written: The input tokens that the server has written to its prompt cache.
    """

    asked: int
    answered: int
    cached: int = field(default=0, compare=False, repr=False)
    cache_written: int = field(default=0, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class ToolDefinition:
    """The definition of a tool that is sent to a model.

    Attributes:
        name: Up to 64 letters, digits, ``-`` and ``_``.
        description: What the tool does, and when to use it.
        schema: The JSON Schema of the arguments.
    """

    name: str
    description: str
    schema: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Extra:
    """The fields of an answer that agentbus does not know, in the form of `Said.extra`."""

    fields: str


@dataclass(frozen=True, slots=True)
class AnswerProgress:
    """The model has written `size` more bytes of reasoning or of tool arguments, which cost tokens but are not text."""

    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The caller's options for one request.

    Attributes:
        settings: Additional fields of the request.
        schema: The JSON Schema of the answer, or None for free text.
        timeout_s: The longest wait for the next chunk, or 0 for the model's own limit.
        may_retry: Whether the client may repeat the request if the server is unavailable.
    """

    settings: Mapping[str, Any] = field(default_factory=dict[str, Any])
    schema: Mapping[str, Any] | None = None
    timeout_s: float = 0.0
    may_retry: bool = True


DEFAULTS = Options()

type AnswerPiece = str | Call | Usage | Extra | AnswerProgress
"""A piece of a model's answer."""


class Provider(Protocol):
    """A source of model answers, such as a server, a function or a wrapper around another provider."""

    def chat(
        self, messages: Sequence[Said], /, offers: Sequence[ToolDefinition], longest: int = 0
    ) -> AsyncGenerator[AnswerPiece | None]:
        """Stream the answer to a history. A None means that the answer restarts, because a process has died.

        Args:
            messages: The history, oldest message first.
            offers: The tools that the model may call.
            longest: The maximum tokens of the answer, if this is below the model's own limit.

        Raises:
            AgentBusError: The model cannot be reached, or its answer is broken.
        """
        ...


def bytes_of(text: str) -> int:
    """Return the size of the text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode("utf-8", "replace"))


def size_of(message: Said) -> int:
    """Return the bytes that a message adds to a request."""
    if message.withheld:
        return AROUND
    size = bytes_of(message.text) + AROUND
    if message.calls or message.extra or message.images:
        size += sum(bytes_of(call.name + call.arguments) + AROUND for call in message.calls)
        size += bytes_of(message.extra) + IMAGE * len(message.images)
    return size


def request_size(messages: Sequence[Said], offers: Sequence[ToolDefinition] = ()) -> int:
    """Return the bytes of a request. No token is shorter than a byte, so this is also an upper bound in tokens."""
    tools = sum(bytes_of(f"{offer.name}{offer.description}{offer.schema}") + AROUND for offer in offers)
    return sum(map(size_of, messages)) + tools


@dataclass(frozen=True, slots=True)
class Scale:
    """Converts between bytes and tokens, based on the `size` and `tokens` of one request that the server counted."""

    size: int = 0
    tokens: int = 0

    @classmethod
    def of(cls, messages: Sequence[Said]) -> Scale:
        """Return the scale of the latest count in a history. Without a count, a token has four bytes."""
        return next((cls(*each.counted) for each in reversed(messages) if all(each.counted)), cls())

    @property
    def _per_byte(self) -> float:
        # A short request consists mostly of the server's template, so its ratio says little about further text.
        return (self.tokens + 250) / (self.size + 1000)

    def tokens_of(self, size: int) -> int:
        """Estimate the tokens of a request of `size` bytes. The result never exceeds `size`."""
        return min(size, round(self.tokens + (size - self.size) * self._per_byte))

    def size_of(self, tokens: int) -> int:
        """Estimate the bytes of a request with this many tokens."""
        return max(tokens, round(self.size + (tokens - self.tokens) / self._per_byte))


def head(text: str, size: int) -> str:
    """Return the whole characters in the first `size` bytes of the text."""
    return text.encode("utf-8", "replace")[: max(size, 0)].decode("utf-8", "ignore")


def cut(text: str, size: int) -> str:
    """Truncate the text to `size` bytes, and end it with a note if something was removed."""
    if bytes_of(text) <= size:
        return text
    note = f"\n[cut here for lack of room: it had {len(text)} characters]"
    return head(text, size - len(note)) + note


def shared(texts: Sequence[str], room: int) -> list[str]:
    """Fit the texts into `room` bytes. Short texts stay whole, and the long ones share the rest equally."""
    sizes = sorted(map(bytes_of, texts))
    for number, size in enumerate(sizes):
        share = room // (len(sizes) - number)
        if size > share:
            return [cut(text, max(share, SHORTEST_RESULT)) for text in texts]
        room -= size
    return list(texts)

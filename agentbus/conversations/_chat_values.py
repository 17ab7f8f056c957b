"""What is said in a conversation with a model. Frozen values, and the Protocol of whatever answers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol, TypeAlias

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

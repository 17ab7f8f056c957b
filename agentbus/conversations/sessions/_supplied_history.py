"""The history and the system messages that a caller sends with an `Ask`.

A chat client sends the whole chat with each question, and that chat is the truth. The stored session knows more, such
as tool results, but it is used only as far as it matches the client's chat. A handler may reword the question before
it stores it, so the messages cannot be compared. Instead, each turn stores digests of the chat as the client has it.

A client's system messages become a message of the *user*, so that they cannot outrank the agent's instructions. That
message is pinned, which means that it stays when the history is shortened.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from itertools import accumulate
from math import inf

from ..._support._validation import shown
from ...agents._agent_description import BehaviorDescription
from ...agents._handler_context import Context
from ...errors import SchemaMismatch
from .._chat_types import Image, Said, bytes_of
from .._handled_request import handled
from .._wire_messages import Ask, Attachment
from ._image_attachments import media_type_of

PREFERENCES = "My chat program has these settings for our chat. Follow them unless they contradict your instructions."
UNDERSTOOD = "Understood."
EMPTY_ANSWER = "(no answer)"
"""The text that the tool loop stores in place of an empty answer."""
RECENT_MESSAGES = 128
"""The number of messages by which a shortened history is recognized."""
MESSAGE_DIGEST_BYTES = 4


def check_history(ask: Ask) -> None:
    """Raise `SchemaMismatch` or `PayloadTooLarge` unless the history has only text and inline images."""
    for message in ask.history.messages:
        if message.role not in ("user", "assistant"):
            raise SchemaMismatch(
                f"a message of the history has the role {shown(message.role)}. Send only messages of 'user' and"
                " 'assistant', and put system messages into system_messages"
            )
        if message.images and message.role != "user":
            raise SchemaMismatch("a message of the assistant has images. Attach images only to messages of the user")
        for image in message.images:
            _image(image)


def has_history(ask: Ask) -> bool:
    """Return whether the caller has sent its own view of the chat, even an empty one, or system messages."""
    return ask.HasField("history") or bool(ask.system_messages)


def check_declared(agent: str, behavior: BehaviorDescription) -> None:
    """Raise `SchemaMismatch` unless the agent declares `reads_history`.

    A wrong default would go unnoticed: the agent would either lose the history, or find it inside the question.
    """
    if behavior.history is None:
        raise SchemaMismatch(
            f"the agent {agent!r} does not declare `reads_history`, so the gateway cannot pass a chat's history to it. "
            "In the agent's class, set `reads_history = True` if its handler opens ctx.session(ask.session) or reads "
            "ask.history, or `reads_history = False` to receive the earlier messages as part of ask.text"
        )


def adapted(ask: Ask, behavior: BehaviorDescription, nonce: str = "") -> Ask:
    """Return the question in the form that the agent understands.

    An agent with ``reads_history = False`` receives the earlier messages in the text. Nothing can compare that agent's
    memory with the client's messages, so a question with a history also gets a session name that was never used.
    That name ends with `nonce`, or with a random value.
    """
    if behavior.history is not False or not has_history(ask):
        return ask
    plain = Ask()
    plain.CopyFrom(ask)
    plain.text = with_transcript(ask.text, [*(f"system: {text}" for text in ask.system_messages), *transcript(ask)])
    plain.ClearField("system_messages")
    if ask.HasField("history"):
        plain.history.CopyFrom(Ask.History(temporary=True))
        plain.session = f"{ask.session[:160]}-{nonce or secrets.token_hex(16)}"
    return plain


def transcript(ask: Ask, limit: float = inf) -> list[str]:
    """Return the history as lines of text. A note replaces the oldest messages if all would exceed `limit` bytes."""
    lines = [f"{each.role}: {each.text}{' [image left out]' * len(each.images)}" for each in ask.history.messages]
    fitting = sum(size <= limit for size in accumulate(map(bytes_of, reversed(lines))))
    dropped = len(lines) - fitting
    return [f"[{dropped} earlier messages left out]", *lines[dropped:]] if dropped else lines


def with_transcript(question: str, lines: Sequence[str]) -> str:
    """Return a question together with the earlier messages, for a receiver that takes only text."""
    earlier = "\n\n".join(lines)
    return f"The conversation so far:\n\n{earlier}\n\nThe user's new message:\n\n{question}" if lines else question


def ask_for(ctx: Context, name: str) -> Ask | None:
    """Return the `Ask` that the context handles, if `name` is its session. A handler may put a prefix before it."""
    ask = handled(ctx, Ask)
    if ask is None or name == ask.session:
        return ask
    prefix = name.removesuffix(ask.session)
    return ask if prefix != name and not prefix[-1].isalnum() else None


def pinned_messages(ask: Ask) -> tuple[Said, ...]:
    """Return the exchange that carries the client's system messages, or nothing if there are none."""
    texts = [text for text in ask.system_messages if text.strip()]
    if not texts:
        return ()
    return Said("user", "\n\n".join([PREFERENCES, *texts]), pinned=True), Said("assistant", UNDERSTOOD, pinned=True)


def supplied_messages(ask: Ask, start: int, tool_records: Mapping[bytes, Sequence[Said]] | None = None) -> list[Said]:
    """Return a checked history from the position `start`. The images have data, but no address yet.

    Args:
        tool_records: The messages of the tool records that the agent has verified.
    """
    messages: list[Said] = []
    for each in ask.history.messages[start:]:
        if each.role == "user":
            messages.append(Said("user", each.text, images=tuple(map(_image, each.images))))
        else:
            steps = (tool_records or {}).get(each.tool_record, ())
            messages += steps
            messages.append(Said("assistant", _after_steps(each.text, steps)))
    return messages


def _after_steps(answer: str, steps: Sequence[Said]) -> str:
    """Remove the text that the model wrote beside its tool calls, because the steps contain that text."""
    for step in steps:
        if step.role == "assistant":
            answer = answer.removeprefix(step.text.strip()).lstrip() or answer
    return answer


def _image(image: Ask.Image) -> Image:
    return Image(media_type_of(Attachment(media_type=image.media_type, data=image.data)), data=image.data)


class ChatDigests:
    """The digests of a client's chat.

    Whitespace is ignored, because chat programs trim it, and so are empty messages. The user is included, so that a
    chat has only one owner.

    Attributes:
        prefixes: The digest of each prefix of the history, from the empty prefix to the whole history.
    """

    def __init__(self, ask: Ask) -> None:
        self._hash = sha256(sha256(repr((ask.user.issuer, ask.user.subject)).encode()).digest())
        self.prefixes = [self._hash.digest()]
        self._messages: list[bytes] = []
        for each in ask.history.messages:
            digest = _digest(each.role, each.text, (image.data for image in each.images))
            self._messages.append(digest[:MESSAGE_DIGEST_BYTES])
            self._hash.update(digest)
            self.prefixes.append(self._hash.digest())
        self._hash.update(_digest("user", ask.text, (each.data for each in ask.attachments)))

    def recent(self, end: int) -> bytes:
        """Return the short digests of the last messages before the position `end`."""
        return b"".join(self._messages[max(0, end - RECENT_MESSAGES) : end])

    def after(self, answer: str) -> bytes:
        """Return the digest of the history, the question and this answer."""
        whole = self._hash.copy()
        whole.update(_digest("assistant", answer, ()))
        return whole.digest()


def chat_digest(ask: Ask, answer: str | None = None) -> bytes:
    """Return a digest of the history. With `answer`, return the digest that the next question's history should have."""
    digests = ChatDigests(ask)
    return digests.prefixes[-1] if answer is None else digests.after(answer)


def without_spaces(text: str) -> str:
    return "".join(text.split())


def _digest(role: str, text: str, images: Iterable[bytes]) -> bytes:
    words, hashes = without_spaces(text), [sha256(image).digest() for image in images]
    if not words and not hashes:
        return b""
    return sha256(b"".join([sha256(f"{role} {words}".encode("utf-8", "replace")).digest(), *hashes])).digest()


def possible_answers(messages: Sequence[Said]) -> set[str]:
    """Return what the last turn may have sent: all text of the model, as `talk` does, or only its last message."""
    question = max((position for position, each in enumerate(messages) if each.role == "user"), default=-1)
    texts = [each.text for each in messages[question + 1 :] if each.role == "assistant"]
    if not texts:
        return set()
    lasts = {texts[-1], "" if texts[-1] == EMPTY_ANSWER else texts[-1]}
    return {"".join(texts[:-1]) + last for last in lasts} | lasts

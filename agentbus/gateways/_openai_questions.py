"""Turns a request of OpenAI's chat API or Responses API into an `Ask`.

The client's history is the truth. We pass it on in the `Ask`, and never use the content or the field ``user`` to find
an earlier request. Only a header can name a chat, for which the agent then stores a session.
"""

from __future__ import annotations

import binascii
import secrets
from collections.abc import Sequence
from typing import Any, Literal, Self

from pydantic import BaseModel, ValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request

from ..conversations import Ask, Attachment
from ..conversations.sessions._image_attachments import MOST, MOST_BYTES, media_type_of
from ..errors import AgentBusError
from ._clients_file import first_problem
from ._frontend import caller_of, client_of
from ._users import identify

QUESTION_PATHS = COMPLETIONS_PATH, RESPONSES_PATH = "/v1/chat/completions", "/v1/responses"
QUESTION_BYTES = 48 << 20
"""The largest request. It holds all images of the chat, in base64."""
SYSTEM_ROLES = ("system", "developer")
LEFT_OUT = "[An attachment was left out here, because its format is not supported.]"


class _ImageUrl(BaseModel):
    url: str


class _ContentPart(BaseModel):
    type: str
    text: str = ""
    refusal: str = ""
    image_url: _ImageUrl | str | None = None

    def image(self) -> dict[str, Any]:
        url = self.image_url.url if isinstance(self.image_url, _ImageUrl) else self.image_url or ""
        head, _, data = url.partition(",")
        if not head.lower().startswith("data:") or not head.lower().endswith(";base64"):
            raise HTTPException(400, "the gateway fetches no URL. Send the image inline, as data:image/png;base64,...")
        try:
            decoded = binascii.a2b_base64("".join(data.split()), strict_mode=True)
        except ValueError:
            raise HTTPException(400, "the data of an image is not valid base64. Encode the image again") from None
        kind = media_type_of(Attachment(media_type=head[len("data:") :], data=decoded))
        return {"media_type": kind, "data": decoded}


class ChatMessage(BaseModel):
    role: Literal["system", "developer", "user", "assistant", "tool", "function"]
    content: str | list[_ContentPart] | None = None

    def read(self, *, strict: bool = False) -> Ask.Message:
        """Return the text and the images. Any other part is refused if `strict` is set, and otherwise becomes a note.

        A chat program keeps a message that was refused, so refusing it in the history would end the chat for good.
        """
        if not isinstance(self.content, list):
            return Ask.Message(role=self.role, text=(self.content or "").strip())
        texts, images = list[str](), list[dict[str, Any]]()
        for part in self.content:
            try:
                if part.type in ("text", "input_text", "output_text", "refusal"):
                    texts.append(part.text or part.refusal)
                elif part.type in ("image_url", "input_image") and self.role == "user":
                    images.append(part.image())
                else:
                    text = f"a question cannot have a part of the type {part.type[:40]!r}"
                    raise HTTPException(400, f"{text}. Send only text and inline images")
            except HTTPException, AgentBusError:
                if strict:
                    raise
                texts.append(LEFT_OUT)
        return Ask.Message(role=self.role, text="\n".join(texts).strip(), images=images)


class AnswerFormat(BaseModel):
    type: str

    def check(self, field: str) -> None:
        if self.type != "text":
            raise HTTPException(400, f"an agent chooses the format of its answer. Remove `{field}`")


class OpenAiRequest(BaseModel):
    """Unknown fields, such as `temperature`, are ignored, because the agent decides these things."""

    model: str
    stream: bool | None = None
    user: object = None

    @classmethod
    async def receive(cls, request: Request) -> Self:
        """Parse the body, and identify the user if the client names its users there."""
        try:
            asked = cls.model_validate_json(await request.body())
        except ValidationError as error:
            raise HTTPException(400, f"the chat request is not valid: {first_problem(error)}") from None
        if client_of(request).settings.users.field:
            identify(caller_of(request), asked.user)
        return asked


def read_chat(items: Sequence[ChatMessage | Ask.Message], field: str) -> list[Ask.Message]:
    """Return the messages, with the question last. Tool results are left out, because they could be forged."""
    last = next((each for each in reversed(items) if not _may_follow_question(each)), None)
    if not isinstance(last, ChatMessage) or last.role != "user":
        raise HTTPException(400, f"an agent answers questions. End `{field}` with a message of the role `user`")
    question = last.read(strict=True)
    if len(question.images) > MOST or sum(len(image.data) for image in question.images) > MOST_BYTES:
        raise HTTPException(
            413, f"a question is limited to {MOST} images and {MOST_BYTES >> 20} MiB of images. Send fewer images"
        )
    return [*(_read(each) for each in items if each is not last and each.role not in ("tool", "function")), question]


def _read(item: ChatMessage | Ask.Message) -> Ask.Message:
    return item.read() if isinstance(item, ChatMessage) else item


def _may_follow_question(item: ChatMessage | Ask.Message) -> bool:
    """Chat programs append reminders as system messages, and an empty placeholder for the answer."""
    return item.role in SYSTEM_ROLES or (item.role == "assistant" and not _read(item).text)


def ask_of(messages: Sequence[Ask.Message], chat: str, nonce: str = "") -> Ask:
    """Return the `Ask` for the result of `read_chat`. If `chat` is empty, `nonce` or a random value names the chat."""
    *earlier, question = messages
    images = [Attachment(media_type=each.media_type, data=each.data) for each in question.images]
    # A single completion has a name too, because a handler may keep its own state under that name.
    ask = Ask(text=question.text, session=f"chat-{chat or nonce or secrets.token_hex(16)}", attachments=images)
    ask.history.SetInParent()
    ask.history.temporary = not chat
    for message in earlier:
        if message.text and message.role in SYSTEM_ROLES:
            ask.system_messages.append(message.text)
        elif message.text or message.images:
            ask.history.messages.append(message)
    return ask

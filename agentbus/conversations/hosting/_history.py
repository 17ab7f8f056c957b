"""Stores the messages of another framework in a session.

Each message is one `Said`. Its ordinary fields are a view for ``agentbus session show`` and mark where turns start. Its
`native` field has the framework's own JSON. Images are replaced with references to the session's attachments, so that
they do not count against the session's limit.
"""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

from ...storage.turns._replaying_context import TurnContext
from .._chat_types import Image, Said, cut
from ..sessions import Session
from ..sessions._codec import encode
from ..sessions._history_trimming import oldest, valid

VIEW_BYTES = 4096
"""Maximum bytes of a message's text that are stored a second time for display."""


@dataclass(frozen=True, slots=True)
class StoredMessage:
    """One message of a framework's history.

    Attributes:
        value: The message as JSON values.
        view: The same message as a `Said`, which ``agentbus session show`` prints. A message with the role ``"user"``
            marks the start of a turn, and a message with the role ``"system"`` is never dropped.
    """

    value: Any
    view: Said


class NativeHistory:
    """The history of one hosted turn.

    Attributes:
        images: The images that messages may contain, with their data.
    """

    def __init__(self, session: Session, framework: str, limit: int) -> None:
        self._session = session
        self._framework = framework
        self._limit = limit
        self._said: Sequence[Said] = session.said
        self.images: list[Image] = []

    async def load_images(self, new: Sequence[Image]) -> None:
        """Load the images of the earlier turns, and add those of the question."""
        loaded = await self._session.attachments.loaded(self._said)
        self.images = [*(image for each in loaded for image in each.images), *new]

    def read(self) -> tuple[list[Any], Any]:
        """Return the messages and the state. Raises `ValueError` if another framework has stored them."""
        records = [self._record(each) for each in self._said]
        state = next((each["state"] for each in records if "state" in each), None)
        return [each["message"] for each in records if "message" in each], state

    def shorten(self) -> bool:
        """Leave out the older half of the turns, and return whether there were any. This stores nothing."""
        starts = [position for position, each in enumerate(self._said) if each.role == "user"]
        if starts:
            first = [*starts, len(self._said)][(len(starts) + 1) // 2]
            self._said = [each for at, each in enumerate(self._said) if at >= first or each.role == "system"]
        return bool(starts)

    async def store(self, messages: Sequence[StoredMessage], state: Any) -> None:
        """Replace the history. Unchanged messages keep their identity, so that the session only appends."""
        turn, old = self._session.ctx.message_id, self._session.said
        if isinstance(self._session.ctx, TurnContext) and any(each.native_turn == turn for each in old):
            return  # an earlier process of this durable turn has stored it
        known = {each.native: each for each in old}
        unplaced = list(self.images)
        said = [self._stored(each.view, unplaced, message=each.value) for each in messages]
        if state is not None:
            said.append(self._stored(Said("system", "(the state of the agent)"), unplaced, state=state))
        said = [known.get(each.native, each) for each in said]
        said[-1:] = [replace(each, native_turn=turn) for each in said[-1:]]
        sizes = [len(encode([each])) for each in said]
        if sum(sizes) > self._limit:
            last = max((position for position, each in enumerate(said) if each.role == "user"), default=0)
            gone = oldest(said, sizes, self._limit // 2)
            said = [each for position, each in enumerate(said) if position >= last or position not in gone]
        await self._session.replace(said)

    def _stored(self, view: Said, unplaced: list[Image], **record: Any) -> Said:
        native, images = json.dumps({"framework": self._framework, **record}, ensure_ascii=False), list[Image]()
        for image in [*unplaced, *self.images]:  # an image that was sent twice has two copies, which are used in order
            for reference, data in encodings(image):
                if f'{data}"' in native:
                    native = native.replace(f'{data}"', f'{reference}"')
                    images.append(replace(image, data=b""))
        unplaced[:] = [image for image in unplaced if image not in images]
        calls = tuple(replace(call, arguments="{}") for call in view.calls)
        view = valid(replace(view, text=cut(view.text, VIEW_BYTES), calls=calls))
        return replace(view, images=tuple(images), native=native.encode("utf-8", "replace").decode())

    def _record(self, said: Said) -> dict[str, Any]:
        native, missing = said.native, {image.cid for image in said.images}
        for image in self.images:
            if image in said.images:
                missing.discard(image.cid)
                for reference, data in encodings(image):
                    native = native.replace(reference, data)
        record: dict[str, Any] = json.loads(native or '{"framework": "an agent with a Model"}')
        if record["framework"] != self._framework:
            raise ValueError(f"it was stored by {record['framework']}")
        for cid in missing:
            record = _without(record, cid)
        return record


def data_url(image: Image) -> str:
    """Return the image as a ``data:`` URL."""
    return f"data:{image.media_type};base64,{b64encode(image.data).decode()}"


def encodings(image: Image) -> Iterator[tuple[str, str]]:
    """Yield the forms in which frameworks write an image, each after its reference."""
    yield f"<base64 {image.cid}>", b64encode(image.data).decode()
    yield f"<base64url {image.cid}>", urlsafe_b64encode(image.data).decode()


def _without(value: Any, cid: str) -> Any:
    """Remove the innermost list items that refer to an image."""
    if isinstance(value, dict):
        return {key: _without(each, cid) for key, each in cast("dict[str, Any]", value).items()}
    if isinstance(value, list):
        items = (_without(each, cid) for each in cast("list[Any]", value))
        return [each for each in items if cid not in json.dumps(each)]
    return value

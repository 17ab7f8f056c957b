"""Stores the messages of another framework in a session.

Each message is one `Said`. Its ordinary fields are a view for ``agentbus session show`` and mark where turns start. Its
`native` field has the framework's own JSON. Images are replaced with references to the session's attachments, so that
they do not count against the session's limit. Two more records may follow the messages: the framework's state, and the
progress of a run, such as a pause.
"""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Generic, TypeVar, cast

from ..._lowlevel.storage import TurnContext
from .._chat_types import Image, Said, cut
from .._history_repair import repaired
from ..sessions import Session, SessionFull
from ..sessions._codec import encode
from ..sessions._history_trimming import oldest, valid
from ..sessions._supplied_history import with_transcript

M = TypeVar("M")

PROGRESS = "(the progress of the run)"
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


@dataclass(frozen=True)
class MessageFormat(Generic[M]):
    """Converts the messages of one framework.

    Attributes:
        view: Returns a message as a `Said`.
        plain: Makes a message from the text and images of the user or the assistant.
        dump: Returns a message as JSON values.
        with_text: Returns a tool result or an answer with a shorter text.
    """

    view: Callable[[M], Said]
    plain: Callable[[Said], M]
    dump: Callable[[M], Any]
    with_text: Callable[[M, str], M]

    def stored(self, messages: Sequence[M]) -> list[StoredMessage]:
        return [StoredMessage(self.dump(each), self.view(each)) for each in messages]


class NativeHistory:
    """The history of one hosted turn.

    Attributes:
        images: The images that messages may contain, with their data.
        pinned: The exchange that carries the client's system messages. It precedes the history in each turn.
        progress: JSON values that are stored with the history, and tell the next turn where a run has stopped.
        output: The answer of a turn whose messages do not end with it. It is stored for display, and so that a client's
            history can be compared with the session.
        is_full: Whether a write has exceeded the limit.
        outgrown: The questions of the turns that no longer fit into the model's context.
    """

    def __init__(self, session: Session, framework: str, limit: int, form: MessageFormat[Any] | None = None) -> None:
        self.session = session
        self.limit = limit
        self.images: list[Image] = []
        self.pinned = [each for each in session.said if each.pinned]
        self.progress: dict[str, Any] = {}
        self.output = ""
        self.is_full = False
        self.outgrown: Counter[str] = Counter()
        self._framework = framework
        self._format = form
        self._original = session.said
        self._messages: Sequence[Said] = [each for each in session.said if not each.pinned]

    async def load_images(self, new: Sequence[Image]) -> None:
        """Load the images of the earlier turns, and add those of the question."""
        loaded = await self.session.attachments.loaded(self._messages)
        self.images = [*(image for each in loaded for image in each.images), *new]
        if self.session.supplied:
            self._messages = repaired([*loaded, Said("user", "")])[:-1]

    def question(self, text: str) -> str:
        """Return the question. It includes the client's messages if the adapter cannot convert them."""
        plain = [*self.pinned, *(self._messages if self.session.supplied else ())]
        return text if self._format else with_transcript(text, [f"{each.role}: {each.text}" for each in plain])

    def read(self) -> tuple[list[Any], Any]:
        """Return the messages and the state. Raises `ValueError` if another framework has stored them."""
        form, supplied = self._format, self.session.supplied
        plain = (
            [form.dump(form.plain(each)) for each in (*self.pinned, *(self._messages if supplied else ()))]
            if form
            else []
        )
        records = [] if supplied else [self._record(each) for each in self._messages]
        state = next((each["state"] for each in records if "state" in each), None)
        self.progress = next((each["progress"] for each in records if "progress" in each), dict[str, Any]())
        return [*plain, *(each["message"] for each in records if "message" in each)], state

    def with_pins(self, views: Sequence[Said]) -> list[Said]:
        """Mark the views of the pinned messages."""
        found = list(views)
        first = next((position for position, each in enumerate(found) if each.role != "system"), 0)
        if found[first : first + len(self.pinned)] == self.pinned:
            found[first : first + len(self.pinned)] = self.pinned
        return found

    def shorten(self) -> bool:
        """Leave out the older half of the turns, and return whether there were any. This stores nothing."""
        starts = [position for position, each in enumerate(self._messages) if each.role == "user"]
        if starts:
            first = [*starts, len(self._messages)][(len(starts) + 1) // 2]
            self._messages = [each for at, each in enumerate(self._messages) if at >= first or each.role == "system"]
        return bool(starts)

    def is_stored(self) -> bool:
        """Return whether an earlier process of this durable turn has stored the history."""
        ctx = self.session.ctx
        return isinstance(ctx, TurnContext) and any(each.native_turn == ctx.message_id for each in self.session.said)

    async def store(self, messages: Sequence[StoredMessage], state: Any = None, *, strict: bool = False) -> None:
        """Replace the history. Unchanged messages keep their identity, so that the session only appends.

        Raises:
            SessionFull: Turns would have to be dropped from a session that refuses this. With `strict`, the latest turn
                and the state must fit too.
        """
        views = self.with_pins([each.view for each in messages])
        unplaced, known = list(self.images), {each.native: each for each in self.session.said}
        pairs = zip(views, messages, strict=True)
        history = [self._stored(view, unplaced, message=each.value) for view, each in pairs if not view.pinned]
        if self.output:
            history.append(self._stored(Said("assistant", self.output), [], turn=self.session.ctx.message_id))
        if state is not None:
            history.append(self._stored(Said("system", "(the state of the agent)"), unplaced, state=state))
        history = await self._within_limit(
            [*self.pinned, *(known.get(each.native, each) for each in history), *self._progress()]
        )
        if strict and (size := len(encode(history))) > self.limit:
            raise self._full(size, "and nothing more can be dropped. Keep less data in the state")
        history[-1:] = [replace(each, native_turn=self.session.ctx.message_id) for each in history[-1:]]
        await self.session.replace(history)

    async def store_progress(self) -> None:
        """Store `progress`, and leave the messages as they are."""
        rest = (each for each in self.session.said if (each.role, each.text) != ("system", PROGRESS))
        await self.session.replace([*rest, *self._progress()])

    async def mark_full(self) -> None:
        """Record that the session refuses further turns, so that they do not run tools which it cannot remember."""
        if self.is_full and self.session.overflow == "refuse" and not self.session.supplied:
            await self.session.settle()
            self.progress = progress_in(self.session.said) | {"full": self.limit}
            await self.store_progress()

    def check_room(self) -> None:
        """Raise `SessionFull` if `mark_full` has closed the session, unless its limit has been raised since."""
        if self.session.overflow == "refuse" and progress_in(self.session.said).get("full", 0) >= self.limit:
            raise SessionFull(
                f"session {self.session.name!r} has reached its limit of {self.limit} bytes, and has "
                "overflow='refuse'. Use another session, or raise Hosted.session_limit"
            )

    async def restore(self) -> None:
        """Undo what this turn has stored."""
        await self.session.settle()
        if self.session.said is not self._original:
            await self.session.replace(() if self.session.supplied else self._original)

    def _progress(self) -> list[Said]:
        return [self._stored(Said("system", PROGRESS), [], progress=self.progress)] if self.progress else []

    async def _within_limit(self, messages: list[Said]) -> list[Said]:
        """Drop or summarize the turns that the model's context or the session cannot hold."""
        starts = [position for position, each in enumerate(messages) if each.role == "user" and not each.pinned]
        left, end = self.outgrown.copy(), 0
        for start, following in zip(starts, starts[1:], strict=False):  # noqa: RUF007
            if left[messages[start].text] < 1:
                break
            left[messages[start].text], end = left[messages[start].text] - 1, following
        gone = {position for position, each in enumerate(messages[:end]) if each.role != "system" and not each.pinned}
        sizes = [0 if position in gone else len(encode([each])) for position, each in enumerate(messages)]
        if sum(sizes) > self.limit:
            if self.session.overflow == "refuse":
                raise self._full(sum(sizes), "and it has overflow='refuse'. Use another session")
            gone |= {
                position for position in oldest(messages, sizes, self.limit // 2) if position < max(starts, default=0)
            }
        if not gone:
            return messages
        room = self.limit - sum(size for position, size in enumerate(sizes) if position not in gone)
        return [self._native(each) for each in await self.session.without(messages, gone, room // 3)]

    def _native(self, message: Said) -> Said:
        """Convert a message of a summary."""
        if message.native or message.pinned or self._format is None:
            return message
        return self._stored(message, [], message=self._format.dump(self._format.plain(message)))

    def _full(self, size: int, why: str) -> SessionFull:
        self.is_full = True
        return SessionFull(
            f"session {self.session.name!r}: {size} bytes are more than its limit of {self.limit}, {why}, or raise "
            "Hosted.session_limit"
        )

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

    def _record(self, message: Said) -> dict[str, Any]:
        native, missing = message.native, {image.cid for image in message.images}
        for image in self.images:
            if image in message.images:
                missing.discard(image.cid)
                for reference, data in encodings(image):
                    native = native.replace(reference, data)
        record: dict[str, Any] = json.loads(native or '{"framework": "an agent with a Model"}')
        if record["framework"] != self._framework:
            raise ValueError(f"it was stored by {record['framework']}")
        for cid in missing:
            record = _without(record, cid)
        return record


def progress_in(messages: Sequence[Said]) -> dict[str, Any]:
    """Return the progress that is stored among these messages, without its images."""
    with suppress(ValueError, KeyError, TypeError):  # reading the history reports the damage
        for each in messages:
            if (each.role, each.text) == ("system", PROGRESS):
                return json.loads(each.native)["progress"]
    return {}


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

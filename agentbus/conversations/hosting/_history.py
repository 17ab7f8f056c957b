# pyright: reportPrivateUsage=false
"""Stores the messages of another framework in a session.

Each message is one `Said`. Its ordinary fields are a view for ``agentbus session show`` and mark where turns start. Its
`native` field has the framework's own JSON. Images are replaced with references to the session's attachments, so that
they do not count against the session's limit. Two more records may follow the messages: the framework's state, and the
progress of a run, such as a pause. If the history exceeds the limit, large values move to blobs before any turn is
dropped.
"""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode
from collections import Counter
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from typing import Any

from ..._lowlevel.storage import TurnContext, blob_size
from ...errors import ContentFailed
from .._chat_types import Image, Said, bytes_of, cut
from .._handled_request import retry_suffix
from .._history_repair import NO_ANSWER, repaired
from ..sessions import Session, SessionFull
from ..sessions._codec import encode
from ..sessions._history_trimming import oldest, valid
from ..sessions._supplied_history import with_transcript
from ._large_values import images_in, resolved, with_references, without_image

PROGRESS = "(the progress of the run)"
VIEW_BYTES = 4096
"""Maximum bytes of a message's text that are stored a second time for display."""
LARGE_BYTES = 32 << 10
"""A value is large if it exceeds both this size and a quarter of the session's limit."""
BLOB_DISCOUNT = 64
"""This many bytes of large values count as one byte of the session's limit."""


@dataclass(frozen=True, slots=True)
class StoredMessage:
    """One message of a framework's history.

    Attributes:
        value: The message as JSON values.
        view: The form that ``agentbus session show`` prints. The role ``"user"`` starts a turn, and ``"system"``
            messages are never dropped.
    """

    value: Any
    view: Said


@dataclass(frozen=True)
class MessageFormat[M]:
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
        state_images: The images to which a state may refer. A tool's image is not among them, because the state must
            survive the loss of the content store.
        unseen: The client's messages that follow the stored messages.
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
        own = [each for each in session.said if not each.pinned]
        self._messages: Sequence[Said] = own[: len(own) - session._from_client]
        self.unseen: Sequence[Said] = own[len(self._messages) :]
        self.state_images: list[Image] = []
        self.large = max(LARGE_BYTES, limit // 4)
        self._files = session._archive.files
        self._encodings = cache(encodings)
        self._blobs: dict[str, bytes] = {}

    async def load(self, new: Sequence[Image]) -> None:
        """Load the images and large values of the earlier turns, and add the images of the question."""
        loaded = await self.session.attachments.loaded([*self._messages, *self.unseen])
        self.images = list(dict.fromkeys([*(image for each in loaded for image in each.images), *new]))
        self.state_images = [*(image for each in loaded if each.role != "tool" for image in each.images), *new]
        self._blobs = {blob: await self._files.get(blob) for each in self._messages for blob in each.blobs}
        unseen, answer = list(loaded[len(self._messages) :]), list[Said]()
        last = next((each for each in reversed(self._messages) if each.role != "system"), None)
        if last and unseen and unseen[0].role == "assistant":  # the client has stopped this answer
            answer = [first if (first := unseen.pop(0)).text.strip() else NO_ANSWER]
        elif last and last.role != "assistant" and self.session._chat and self.session._chat.is_partial:
            answer = [NO_ANSWER]
        self.unseen = [*answer, *self._repaired(unseen)]

    def _repaired(self, supplied: Sequence[Said]) -> list[Said]:
        """Repair the client's text, and keep this framework's recorded tool calls before their answers.

        The recorded messages are left out of the repair, because their views need not pair each call with its result.
        """
        texts: list[Said] = []
        steps: list[Said] = []
        steps_before: dict[int, list[Said]] = {}
        for each in supplied:
            if each.native:
                if self._format and json.loads(each.native)["framework"] == self._framework:
                    steps.append(each)
            elif each.role != "tool" and not each.calls:
                texts.append(each)
                steps_before[id(each)] = steps
                steps = []
        found = repaired([*texts, Said("user", "")])[:-1]
        return [message for each in found for message in (*steps_before.get(id(each), ()), each)]

    def question(self, text: str) -> str:
        """Return the question. It includes the client's messages if the adapter cannot convert them."""
        plain = [*self.pinned, *self.unseen]
        return text if self._format else with_transcript(text, [f"{each.role}: {each.text}" for each in plain])

    def read(self) -> tuple[list[Any], Any]:
        """Return the messages and the state. Raises `ValueError` if another framework has stored them."""
        records = [self._record(each) for each in self._messages]
        state = next((each["state"] for each in records if "state" in each), None)
        self.progress = next((each["progress"] for each in records if "progress" in each), dict[str, Any]())
        stored = (each["message"] for each in records if "message" in each)
        return [*self._converted(self.pinned), *stored, *self._converted(self.unseen)], state

    def _converted(self, messages: Sequence[Said]) -> list[Any]:
        form = self._format
        if form is None:
            return []
        return [self._record(each)["message"] if each.native else form.dump(form.plain(each)) for each in messages]

    def with_pins(self, views: Sequence[Said]) -> list[Said]:
        """Mark the views of the pinned messages."""
        found = list(views)
        first = next((position for position, each in enumerate(found) if each.role != "system"), 0)
        if found[first : first + len(self.pinned)] == self.pinned:
            found[first : first + len(self.pinned)] = self.pinned
        return found

    def shorten(self) -> bool:
        """Leave out the older half of the turns, and return whether there were any. This stores nothing."""
        messages = [*self._messages, *self.unseen]
        starts = [position for position, each in enumerate(messages) if each.role == "user"]
        if starts:
            first = [*starts, len(messages)][(len(starts) + 1) // 2]
            self.unseen = messages[max(first, len(self._messages)) :]
            self._messages = [each for at, each in enumerate(self._messages) if at >= first or each.role == "system"]
        return bool(starts)

    def is_stored(self) -> bool:
        """Return whether an earlier process of this durable turn has stored the history."""
        ctx = self.session.ctx
        return isinstance(ctx, TurnContext) and any(each.native_turn == self._attempt for each in self.session.said)

    @property
    def _attempt(self) -> str:
        return self.session.ctx.message_id + retry_suffix(self.session.ctx)

    async def store(
        self, messages: Sequence[StoredMessage], state: Any = None, *, strict: bool = False, final: bool = True
    ) -> None:
        """Replace the history. Unchanged messages keep their identity, so that the session only appends.

        Only a `final` history counts for `is_stored`.

        Raises:
            SessionFull: Turns would have to be dropped from a session that refuses this. With `strict`, the latest turn
                and the state must fit too.
        """
        views = self.with_pins([each.view for each in messages])
        known = {each.native: each for each in self.session.said}
        pairs = [(view, each.value) for view, each in zip(views, messages, strict=True) if not view.pinned]
        history = [await self._message(view, value, known) for view, value in pairs]
        if self.output:
            history.append(self._stored(Said("assistant", self.output), turn=self._attempt))
        if state is not None:
            history.append(self._stored(Said("system", "(the state of the agent)"), state=state))
        history = self._with_blobs([*self.pinned, *history, *self._progress()])
        history = await self._within_limit([each if each.pinned else known.get(each.native, each) for each in history])
        if strict and (size := _weight(history)) > self.limit:
            raise self._full(size, "and nothing more can be dropped. Keep less data in the state")
        if final:
            history[-1:] = [replace(each, native_turn=self._attempt) for each in history[-1:]]
        await self.session.replace(history)

    async def store_progress(self) -> None:
        """Store `progress`, and leave the messages as they are."""
        rest = (each for each in self.session.said if (each.role, each.text) != ("system", PROGRESS))
        await self.session.replace(self._with_blobs([*rest, *self._progress()]))

    async def mark_full(self) -> None:
        """Record that the session refuses further turns, so that they do not run tools which it cannot remember."""
        if self.is_full and self.session.overflow == "refuse" and not self.session.supplied:
            await self.session.settle()
            self.progress = await progress_in(self.session, self.session.said) | {"full": self.limit}
            await self.store_progress()

    async def check_room(self) -> None:
        """Raise `SessionFull` if `mark_full` has closed the session, unless its limit has been raised since."""
        session = self.session
        if session.overflow == "refuse" and (await progress_in(session, session.said)).get("full", 0) >= self.limit:
            raise SessionFull(
                f"session {self.session.name!r} has reached its limit of {self.limit} bytes, and has "
                "overflow='refuse'. Use another session, or raise Hosted.session_limit"
            )

    async def restore(self) -> None:
        """Undo what this turn has stored."""
        await self.session.settle()
        if self.session.said is not self._original:
            await self.session.replace(self._original[: len(self._original) - self.session._from_client])
            if self.session._chat:
                self.session._chat.is_undone = True

    def end(self, sent: str, output: str | None) -> None:
        """Record what the caller has received, and whether the run waits for somebody."""
        self.session.answer, self.session._output = sent, output
        if self.session._chat:
            self.session._chat.turn.paused = bool(self.progress.keys() & {"pause", "paused"})

    def _progress(self) -> list[Said]:
        return [self._stored(Said("system", PROGRESS), progress=self.progress)] if self.progress else []

    async def _message(self, view: Said, value: Any, known: Container[str]) -> Said:
        """Convert a message, and store the images that a tool has put into it."""
        message = self._stored(view, message=value)
        new = [] if message.native in known else list(images_in(message.native))
        for image in new:
            with suppress(ContentFailed, OSError):  # the image is then an ordinary large value
                self.images.append(replace(image, cid=await self.session.attachments.store(image.data)))
        return self._stored(view, message=value) if new else message

    def _with_blobs(self, messages: list[Said]) -> list[Said]:
        """Move large values to blobs, but only if the history needs that, because each blob is read separately."""
        if all(len(each.native) * 4 <= self.large for each in messages) or _weight(messages) <= self.limit:
            return messages
        return list(map(self._with_references, messages))

    def _with_references(self, message: Said) -> Said:
        is_prose = message.role in ("user", "assistant") and bytes_of(message.text) > VIEW_BYTES // 2
        if is_prose or bytes_of(message.native) <= self.large:
            return message
        blobs = list(message.blobs)

        def put(data: bytes) -> str:
            blobs.append(self._files.put(data))
            return blobs[-1]

        record = {key: with_references(each, self.large, put) for key, each in json.loads(message.native).items()}
        return replace(message, native=json.dumps(record, ensure_ascii=False), blobs=tuple(dict.fromkeys(blobs)))

    async def _within_limit(self, messages: list[Said]) -> list[Said]:
        """Drop or summarize the turns that the model's context or the session cannot hold."""
        starts = [position for position, each in enumerate(messages) if each.role == "user" and not each.pinned]
        left, end = self.outgrown.copy(), 0
        for start, following in zip(starts, starts[1:], strict=False):  # noqa: RUF007
            if left[messages[start].text] < 1:
                break
            left[messages[start].text], end = left[messages[start].text] - 1, following
        gone = {position for position, each in enumerate(messages[:end]) if each.role != "system" and not each.pinned}
        sizes = [0 if position in gone else _weight([each]) for position, each in enumerate(messages)]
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
        return self._stored(message, message=self._format.dump(self._format.plain(message)))

    def _full(self, size: int, why: str) -> SessionFull:
        self.is_full = True
        return SessionFull(
            f"session {self.session.name!r}: {size} bytes are more than its limit of {self.limit}, {why}, or raise "
            "Hosted.session_limit"
        )

    def _stored(self, view: Said, **record: Any) -> Said:
        native, images = json.dumps({"framework": self._framework, **record}, ensure_ascii=False), list[Image]()
        for image in self.images if "message" in record else self.state_images:
            for reference, data in self._encodings(image) if len(image.data) < len(native) else ():
                if f'{data}"' in native:
                    native = native.replace(f'{data}"', f'{reference}"')
                    images.append(replace(image, data=b""))
        calls = tuple(replace(call, arguments="{}") for call in view.calls)
        view = valid(replace(view, text=cut(view.text, VIEW_BYTES), calls=calls))
        return replace(view, images=tuple(images), native=native.encode("utf-8", "replace").decode())

    def _record(self, message: Said) -> dict[str, Any]:
        native = resolved(message.native, {blob: self._blobs[blob] for blob in message.blobs})
        missing = {image.cid for image in message.images}
        for image in self.images:
            if image in message.images:
                missing.discard(image.cid)
                for reference, data in encodings(image):
                    native = native.replace(reference, data)
        record: dict[str, Any] = json.loads(native or '{"framework": "an agent with a Model"}')
        if record["framework"] != self._framework:
            raise ValueError(f"it was stored by {record['framework']}")
        for cid in missing:
            record = without_image(record, cid)
        return record


def _weight(messages: Sequence[Said]) -> int:
    """Return the bytes that messages count against the session's limit."""
    return len(encode(messages)) + sum(blob_size(blob) for each in messages for blob in each.blobs) // BLOB_DISCOUNT


async def progress_in(session: Session, messages: Sequence[Said]) -> dict[str, Any]:
    """Return the progress that is stored among these messages, without its images."""
    with suppress(ValueError, KeyError, TypeError):  # reading the history reports the damage
        for each in messages:
            if (each.role, each.text) == ("system", PROGRESS):
                blobs = {blob: await session._archive.files.get(blob) for blob in each.blobs}
                return json.loads(resolved(each.native, blobs))["progress"]
    return {}


def data_url(image: Image) -> str:
    """Return the image as a ``data:`` URL."""
    return f"data:{image.media_type};base64,{b64encode(image.data).decode()}"


def encodings(image: Image) -> list[tuple[str, str]]:
    """Return the forms in which frameworks write an image, each after its reference."""
    return [
        (f"<base64 {image.cid}>", b64encode(image.data).decode()),
        (f"<base64url {image.cid}>", urlsafe_b64encode(image.data).decode()),
    ]

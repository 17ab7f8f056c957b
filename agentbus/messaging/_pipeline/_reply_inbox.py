"""A node's inbox receives replies to its requests, heartbeats, control messages and the broker's reports."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from ...declared._sender_conflicts import identified, is_unfamiliar
from ...errors import AgentBusError, SchemaMismatch, Unauthorized
from ...transports._interface import Denial, Headers
from .._encoding._inbound_message import ERROR_KIND, PART, Inbound, Listener, foreign_error, header
from .._encoding._serialization import LARGE_TYPE, Credit, Frame, Left, Signs, full_name
from .._requests._accepted_request_tracking import PendingRequests
from .._requests._heartbeat_monitor import HeartbeatMonitor
from .._requests._pending_calls import WITHOUT_FRAMES, CallRegistry
from .._requests._quarantine import Standings, discard_quarantined
from ._frame_decoder import FrameDecoder
from ._frame_sender import REPLY_SUFFIX

BROKER_ONLY = ".own.r"
"""The suffix of a request's reply subject in a realm with identities. It makes the subject six tokens long, and no role
may publish to such a subject. The broker's "no responders" arrives there, while replies go to the inbox itself."""


class ReplyInbox:
    """Dispatches the messages that arrive in a node's inbox.

    Args:
        inbox: The inbox subject.
        decoder: Verifies and decodes frames.
        calls: Receives whole replies and errors.
        monitor: Receives heartbeats and chunks.
        pending: Receives cancellations and credit.
        plain_listeners: The callbacks for "no responders" on streaming replies to plain clients, by number.
        refuse: Counts and reports a message that is not accepted.
        signed: Whether replies must be signed.

    Attributes:
        broker_only: Whether "no responders" counts only on subjects that end with `BROKER_ONLY`.
        on_answer: If set, it is called with the sender and the epoch of each frame of replies.
        standings: If it is set, the replies of quarantined agents are discarded.
        last_received_s: The loop time of the last message for a listener of `hear`.
    """

    def __init__(
        self,
        inbox: str,
        *,
        decoder: FrameDecoder,
        calls: CallRegistry,
        monitor: HeartbeatMonitor,
        pending: PendingRequests,
        plain_listeners: Mapping[int, Callable[[], None]],
        refuse: Callable[[str, AgentBusError], None],
        signed: bool,
    ) -> None:
        self._inbox = inbox
        self._decoder = decoder
        self._calls = calls
        self._monitor = monitor
        self._plain_listeners = plain_listeners
        self._refuse = refuse
        self._signed = signed
        self._loop = asyncio.get_running_loop()
        self.broker_only = False
        self.on_answer: Callable[[str, int], None] | None = None
        self.standings: Standings | None = None
        self._notices: dict[str, Callable[[Frame], int | None]] = {
            full_name(Signs): monitor.receive_heartbeats,
            full_name(Left): pending.left,
            full_name(Credit): pending.credit,
        }
        self._listeners: dict[str, Listener] = {}
        self.last_received_s = float("-inf")

    def hear(self, type_name: str, listener: Listener) -> None:
        """Pass inbox frames of this type to `listener`, unless they are replies. It may raise `SchemaMismatch`."""
        self._listeners[type_name] = listener

    def receive(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        """Handle a frame, a plain reply, or a report about requests that will get no reply."""
        # Step 1: a frame. Each answer in it names its request by the sequence number, so one frame can answer many
        # calls.
        if body[:1] == b"\x00":
            # Each process of a node counts from 1. An answer to an earlier process would end a wrong call here.
            if subject != self._inbox and not subject.startswith(f"{self._inbox}_"):
                return
            try:
                # Agents send frames of answers to the inbox itself, so that is the subject that they have signed.
                frame, opened = self._decoder.open(self._inbox, body, reply, "", False)
                if not frame.answers and (listener := self._listeners.get(frame.type)) is not None:
                    inbound = Inbound(frame, subject, reply, self._loop.time())
                    inbound.opened = opened
                    inbound.weight = len(body)
                    self.last_received_s = inbound.received_s
                    listener(inbound)
                elif self._answers(frame, b"" if opened is None else opened.key):
                    self._refuse_strangers(subject, frame)
            except (SchemaMismatch, Unauthorized) as error:
                self._refuse(subject, error)
            return

        # Step 2: anything else names its requests only by the subject: the inbox, the first number and the count of
        # one frame. The inbox contains the epoch, so this also leaves out reports for an earlier process.
        prefix, first, count = ("", "", "")
        parts = subject.removesuffix(BROKER_ONLY).removesuffix(REPLY_SUFFIX).rsplit("_", 2)
        if len(parts) == 3:
            prefix, first, count = parts
        if prefix != self._inbox or not (_is_number(first) and _is_number(count)):
            return

        # Step 3: the broker reports "no responders". This comes before step 5, because no bytes are also a valid
        # protobuf message.
        if headers is not None and headers.get("Status") == "503" and not body:
            self._nobody(subject, int(first), int(count))
            return

        # Step 4: the transport reports that the broker refused the request. This comes before step 5, because a guard
        # accepts no unsigned answers, and a `Denial` needs no signature.
        if isinstance(headers, Denial):
            self._calls.failed(int(first), int(count), foreign_error(headers) or Unauthorized("the broker refused it"))
            return

        # Step 5: an agent that does not use agentbus has answered.
        self._answered_plainly(subject, int(first), int(count), body, headers)

    def _refuse_strangers(self, subject: str, frame: Frame) -> None:
        self._refuse(subject, Unauthorized(f"{frame.source!r} answered a request to another agent"))

    def _answers(self, frame: Frame, key: bytes) -> int:
        """Handle replies or control messages. Return how many came from agents that were not asked.

        Raises:
            SchemaMismatch.
        """
        if not frame.answers:
            take = self._notices.get(frame.type)
            return (take(frame) if take is not None else 0) or 0
        self._calls.sender_epoch = frame.epoch
        if self.standings is not None:
            discard_quarantined(frame, self.standings, self._calls, self._monitor)
        if self.on_answer is not None:
            for source in set(frame.sources) or (frame.source,):
                self.on_answer(source, frame.epoch)
        if is_unfamiliar(frame.type, frame.declaration):
            frame.payloads = [identified(payload, frame.declaration) for payload in frame.payloads]
        if frame.parts:
            return self._monitor.parts(frame)
        if frame.type == LARGE_TYPE and self._decoder.large is not None:
            return self._decoder.large.answered(frame)
        return self._calls.answered(frame, key)

    def _answered_plainly(self, subject: str, first: int, count: int, body: bytes, headers: Headers | None) -> None:
        """Handle a reply without a frame. Only a request that was sent without a frame expects one."""
        call = self._calls.open_among(first, count)
        if call is None:
            return
        if call.plain:
            error = foreign_error(headers)
            if error is None and headers is not None and header(headers, PART):
                error = SchemaMismatch(f"{call.what} has a streaming reply. Use `stream`, without plain=True.")
            if error is None:
                call.answer("", "", body)
            else:
                call.refused(error)
        elif self._signed:
            # Anybody can have sent it. The call goes on, so that a forged answer can't replace the signed one.
            content = foreign_error(headers) or "plain bytes"
            self._refuse(subject, Unauthorized(f"an answer is not signed: {content}"))
            call.distrusted()
        else:
            # The receiver of the frame can't read frames, so none of its calls will get a better answer.
            error = foreign_error(headers, f" ({WITHOUT_FRAMES})")
            if isinstance(error, Unauthorized):
                error.unframed_reply = not header(headers or {}, ERROR_KIND)
            text = f"{call.what} was answered without a frame: {WITHOUT_FRAMES}"
            self._calls.failed(first, count, error or SchemaMismatch(text))

    def _nobody(self, subject: str, first: int, count: int) -> None:
        """Handle "no responders", if the report comes from the broker."""
        call = self._calls.get(first)
        # In a realm of identities only the broker can send to subjects with `BROKER_ONLY`. A plain request can't have
        # such a reply subject, because the agent that answers could not send there either.
        if self.broker_only and not subject.endswith(BROKER_ONLY) and not (call is not None and call.plain):
            self._refuse(
                subject, Unauthorized("a report of no responders arrived on a subject that clients may publish to")
            )
            return
        if (listener := self._plain_listeners.get(first)) is not None:
            listener()
        else:
            self._calls.nobody(first, count)


def _is_number(text: str) -> bool:
    return text.isdecimal() and len(text) <= 20

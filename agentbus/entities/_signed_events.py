"""Replay protection for the signed events of entities. This module requires the ``security`` extra."""

from __future__ import annotations

from ..errors import AgentBusError, Unauthorized
from ..messaging._encoding._serialization import SEALED, Frame, decode_frame
from ..security._replay_claim_pages import Page, SharedPage
from ..security._replay_claim_store import page_of
from ..security._replay_claims import ClaimVerdict
from ..security._signed_frame_format import parsed
from ..transports._interface import Opened, Repeated

__all__ = ["Page", "claim", "page_name", "unverified_frame"]


def page_name(opened: Opened, subject: str) -> str:
    """Return the name of the page that remembers a durable frame."""
    return page_of(opened.key, opened.epoch, opened.source, subject)[0]


def claim(page: Page, opened: Opened, subject: str, sequence: int, *, complete: bool) -> Unauthorized | None:
    """Record a frame, or return why it is refused. Unless it is `complete`, it is accepted again at `sequence`."""
    stream = page_of(opened.key, opened.epoch, opened.source, subject)[1]
    verdict = SharedPage(page).claim(stream, opened.number, sequence, opened.issued_us)
    if verdict not in (ClaimVerdict.FIRST, ClaimVerdict.AGAIN):
        refusal = Repeated if verdict in (ClaimVerdict.DONE, ClaimVerdict.COPY) else Unauthorized
        return refusal(f"a durable frame of {opened.source!r} on {subject!r}: {verdict.value}")
    if complete:
        page.complete(stream, opened.number, sequence)
    return None


def unverified_frame(body: bytes) -> Frame | None:
    """Return the content of a signed frame without any check, or None if it is malformed."""
    try:
        return decode_frame(body[2 + parsed(body[2:])[1] :]) if body.startswith(SEALED) else None
    except AgentBusError:
        return None

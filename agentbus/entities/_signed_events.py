"""Replay protection for the signed events of entities. This module requires the ``security`` extra."""

from __future__ import annotations

from ..errors import AgentBusError, Unauthorized
from ..messaging._encoding._serialization import SEALED, Frame, decode_frame
from ..security._replay_claim_pages import Page
from ..security._replay_claim_store import page_of
from ..security._replay_claims import FIRST, ClaimVerdict
from ..security._signed_frame_format import parsed
from ..transports._interface import Opened, Repeated

__all__ = ["Page", "claim", "page_name", "unverified_frame"]


def page_name(opened: Opened, subject: str) -> str:
    """Return the name of the page that remembers a durable frame."""
    return page_of(opened.key, opened.epoch, opened.source, subject)[0]


def claim(page: Page, opened: Opened, subject: str, sequence: int, *, complete: bool) -> Unauthorized | None:
    """Record a frame, or return why it is refused. Unless it is `complete`, it is accepted again at `sequence`."""
    stream = page_of(opened.key, opened.epoch, opened.source, subject)[1]
    # A partition has one holder, so there are no claims of other nodes to merge, as `SharedPage` does.
    claims = page.claims(stream)
    verdict = FIRST if claims is None else claims.look(opened.number, sequence)
    if verdict is FIRST and page.forgets(stream, opened.issued_us):
        verdict = ClaimVerdict.FORGOTTEN
    if verdict is not FIRST and verdict is not ClaimVerdict.AGAIN:
        refusal = Repeated if verdict in (ClaimVerdict.DONE, ClaimVerdict.COPY) else Unauthorized
        return refusal(f"a durable frame of {opened.source!r} on {subject!r}: {verdict.value}")
    claims = claims or page.opened(stream)
    claims.take_in_order(opened.number, None if complete else sequence)
    page.used(stream, opened.issued_us)
    return None


def unverified_frame(body: bytes) -> Frame | None:
    """Return the content of a signed frame without any check, or None if it is malformed."""
    try:
        return decode_frame(body[2 + parsed(body[2:])[1] :]) if body.startswith(SEALED) else None
    except AgentBusError:
        return None

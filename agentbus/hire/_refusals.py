"""The reasons for which a seller refuses a request.

An error is sent with the name of its class, so each reason has a class. The buyer receives a plain `Refused` with the
`reason`. A seller that passes on the refusal of another seller therefore does not pass on the reason.
"""

from __future__ import annotations

from typing import Literal

from ..errors import TAB_REASONS, Refused

RefusalReason = Literal["no tab", "expired", "unpaid", "crowded", "too large", "new price", "terms", "left", "settled"]

_CLASSES: dict[str, type[Refused]] = {
    reason: type(name, (Refused,), {"reason": reason, "retryable": reason in ("expired", "unpaid", "crowded")})
    for name, reason in TAB_REASONS.items()
}


def refused(reason: RefusalReason, text: str) -> Refused:
    """Return the error that a seller raises."""
    return _CLASSES[reason](text)

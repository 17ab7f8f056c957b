"""The nats-server that comes with agentbus, and the transport over it."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._transport import EmbeddedTransport as EmbeddedTransport
else:
    from ..._moved import served

    __getattr__ = served(__name__, "agentbus.transports.embedded._transport", "ANYWHERE", "EmbeddedTransport")

"""The protobuf messages of tabs and of computation."""

from __future__ import annotations

from ..wire.v1.conversations_pb2 import Ask, AskModel, AskModelOnce, ModelPiece, Part
from ..wire.v1.hire_pb2 import (
    ChunkResult,
    ConfirmTab,
    FindListings,
    HireListings,
    HirePrice,
    OpenTab,
    PaymentDue,
    RunChunk,
    StoredTab,
    TabConfirmed,
    TabOpened,
    TabUpdate,
)
from ._model import Listing, Tariff

__all__ = [
    "Ask",
    "AskModel",
    "AskModelOnce",
    "ChunkResult",
    "ConfirmTab",
    "FindListings",
    "HireListings",
    "ModelPiece",
    "OpenTab",
    "Part",
    "PaymentDue",
    "RunChunk",
    "StoredTab",
    "TabConfirmed",
    "TabOpened",
    "TabUpdate",
    "read_listings",
    "read_tag",
    "same_prices",
    "write_price",
    "write_tag",
]


def write_price(price: Tariff | Listing) -> HirePrice:
    return HirePrice(call=price.call, part=price.part, byte=price.byte, credit=price.credit)


def same_prices(own: Tariff | Listing, asked: HirePrice) -> bool:
    """Whether a call costs the same. The credit determines only when the buyer pays."""
    return (own.call, own.part, own.byte) == (asked.call, asked.part, asked.byte)


def read_listings(agent: str, reply: HireListings) -> list[Listing]:
    """Decode the reply of the named seller."""
    return [
        Listing(
            agent=agent,
            behavior=each.name,
            description=each.description,
            call=each.price.call,
            part=each.price.part,
            byte=each.price.byte,
            credit=each.price.credit,
            ledger=reply.ledger,
            account=reply.account,
            node=reply.node,
            request=each.request,
            reply=each.reply,
            parts=each.parts,
            features=tuple(each.features),
        )
        for each in reply.behaviors
    ]


def write_tag(tab: str, call: int, payer: str) -> str:
    """Return the string with which a request names its tab."""
    return f"{tab}.{call}.{payer}"


def read_tag(tag: str) -> tuple[str, int, str] | None:
    """Return the tab's id, the call's number and the payer, or None if the request has no valid tag."""
    try:
        tab, call, payer = tag.split(".", 2)
        return tab, int(call), payer
    except ValueError:
        return None

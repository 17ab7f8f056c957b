"""Parse and validate the path, headers and parameters of a gateway request.

References: https://specs.ipfs.tech/http-gateways/trustless-gateway/, https://specs.ipfs.tech/http-gateways/path-gateway/
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from string import printable
from typing import Literal
from urllib.parse import parse_qs, quote, unquote, unquote_to_bytes, urlencode, urlsplit

from ...errors import ContentInvalid
from .._cid import Cid, shown

PROBE = "bafkqaaa"
"""The address of empty content, which clients request to detect a gateway."""
RAW_TYPE, CAR_TYPE = "application/vnd.ipld.raw", "application/vnd.ipld.car"
TYPES = {RAW_TYPE: "raw", CAR_TYPE: "car"}
WANTED = "Ask for blocks with ?format=raw, or for all blocks of a file or folder with ?format=car"
VARIANTS = {"version": ("1",), "order": ("dfs", "unk"), "dups": ("y", "n")}
"""The parameters of a CAR response, with their supported values."""

Scope = Literal["block", "entity", "all"]


class GatewayRefusal(Exception):
    """A refused request, with its HTTP status and the reason."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayRequest:
    """A parsed request for content.

    Attributes:
        root: The requested address, or None for `PROBE`.
        path: The entry names below the root.
        car: Whether the response is a CAR file instead of a single block.
        scope: Which blocks follow those of the path: one block, one file or folder listing, or all.
        span: The first and last requested byte of a file. Negative values count from the end, and None is the last
            byte.
        dups: Whether a block is repeated for each link to it.
        filename: The file name for the download. If empty, the address is used.
        location: The URL of the same response without an `Accept` header, or empty if that URL was requested.
    """

    root: Cid | None
    path: tuple[str, ...] = ()
    car: bool = False
    scope: Scope = "all"
    span: tuple[int, int | None] | None = None
    dups: bool = False
    filename: str = ""
    location: str = ""


def read_request(target: str, accept: str = "") -> GatewayRequest:
    """Parse the target from a request line, together with the `Accept` header.

    Raises:
        GatewayRefusal: The target is not a content address, or the requested format is not supported.
    """
    try:
        # Some clients do not percent-encode the target.
        url = urlsplit(quote(target, safe=printable, errors="surrogateescape"))
        query = {name: values[0] for name, values in parse_qs(url.query, max_num_fields=32).items()}
    except ValueError:
        raise GatewayRefusal(400, f"{shown(target)} is not a valid URL. Write /ipfs/CID?format=raw") from None
    root, path = _content_path(url.path)
    form, variant = _form(query.get("format", ""), accept)
    if form == "raw" and path:
        raise GatewayRefusal(
            400, "a raw block cannot be requested by a path. Ask for its own address, or use ?format=car"
        )
    if form == "raw":
        location = "" if "format" in query else f"{url.path}?{urlencode({**query, 'format': form})}"
        return GatewayRequest(root=root, filename=query.get("filename", ""), location=location)
    variant |= {name: query[f"car-{name}"] for name in VARIANTS if f"car-{name}" in query}
    for name, value in variant.items():
        if value not in VARIANTS[name]:
            raise GatewayRefusal(
                400,
                f"a CAR with {name}={shown(value)} is not available."
                f" This gateway supports {' and '.join(VARIANTS[name])}",
            )
    named = {f"car-{name}": value for name, value in variant.items()}
    location = "" if "format" in query else f"{url.path}?{urlencode({**query, 'format': form, **named})}"
    return GatewayRequest(
        root=root,
        path=path,
        car=True,
        scope=_scope(query),
        span=_span(query["entity-bytes"]) if "entity-bytes" in query else None,
        dups=variant.get("dups") == "y",
        filename=query.get("filename", ""),
        location=location,
    )


def _content_path(raw: str) -> tuple[Cid | None, tuple[str, ...]]:
    """Split a URL path into the address and the names. Names are decoded separately, as they may contain ``%2F``."""
    space, _, rest = raw.lstrip("/").partition("/")
    if space != "ipfs" or not rest.strip("/"):
        raise GatewayRefusal(404, f"nothing is at {shown(unquote(raw))}. Content is at /ipfs/CID. {WANTED}")
    text, *encoded = [part for part in rest.split("/") if part]
    try:
        names = tuple(unquote_to_bytes(part).decode() for part in encoded)
    except UnicodeDecodeError:
        raise GatewayRefusal(400, "the path is not valid Unicode. Encode it in UTF-8") from None
    for name in names:
        if name in {".", ".."} or "/" in name or "\0" in name:
            raise GatewayRefusal(
                400, f"{shown(name)} is not a valid name in a folder. Write the plain path after the address"
            )
    if text.lower() == PROBE:
        return None, names
    try:
        return Cid.parse(unquote(text)), names
    except ContentInvalid as error:
        raise GatewayRefusal(400, str(error)) from None


def _form(named: str, accept: str) -> tuple[str, dict[str, str]]:
    """Return the format (``raw`` or ``car``) and the CAR parameters. The URL takes precedence over the header."""
    offers = _offers(accept)
    if named:
        if named not in TYPES.values():
            raise GatewayRefusal(406, f"the format {shown(named)} is not supported. {WANTED}")
        return named, next((variant for kind, variant in offers if TYPES.get(kind) == named), dict[str, str]())
    for kind, variant in offers:
        if kind in TYPES and all(value in VARIANTS[name] for name, value in variant.items()):
            return TYPES[kind], variant
    if any(kind in TYPES for kind, _ in offers):
        raise GatewayRefusal(
            406,
            f"the CAR variant in {shown(accept)} is not available."
            " This gateway supports version=1; order=dfs; dups=y or n",
        )
    if offers and not any("*" in kind for kind, _ in offers):
        raise GatewayRefusal(406, f"the type {shown(accept)} is not supported. {WANTED}")
    raise GatewayRefusal(400, f"the request names no format. {WANTED}")


def _offers(accept: str) -> list[tuple[str, dict[str, str]]]:
    """Return the media types that a client accepts, in order of preference, with their CAR parameters."""
    found: list[tuple[float, str, dict[str, str]]] = []
    for offer in filter(None, (part.strip() for part in accept.lower().split(","))):
        kind, *rest = [part.strip() for part in offer.split(";")]
        given = {name.strip(): value.strip(' "') for name, _, value in (part.partition("=") for part in rest)}
        weight = given.get("q", "1")
        if quality := float(weight) if re.fullmatch(r"[01](\.\d{0,3})?", weight) else 1.0:
            found.append((quality, kind, {name: given[name] for name in VARIANTS if given.get(name)}))
    return [(kind, variant) for _, kind, variant in sorted(found, key=lambda offer: -offer[0])]


def _scope(query: Mapping[str, str]) -> Scope:
    """Return the DAG scope. A byte range always implies ``entity``."""
    if "entity-bytes" in query:
        return "entity"
    match query.get("dag-scope", "all"):
        case "block" | "entity" | "all" as scope:
            return scope
        case other:
            raise GatewayRefusal(400, f"dag-scope={shown(other)} is not supported. Write block, entity or all")


def _span(text: str) -> tuple[int, int | None]:
    if not (found := re.fullmatch(r"(-?\d{1,18}):(-?\d{1,18}|\*)", text, re.ASCII)):
        raise GatewayRefusal(
            400,
            f"entity-bytes={shown(text)} is not a valid range."
            " Write the first and the last byte, as in 0:1023 or -1024:*",
        )
    first, last = found.groups()
    return int(first), None if last == "*" else int(last)

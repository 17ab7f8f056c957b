"""Symbolic links in folders: which stay links, which are followed, and which are left out.

A link that leads out of a folder is useless on another machine, and following it could publish a private key. So such
links are left out by default. The exception is the Hugging Face cache, where every file of a model is such a link.

A link belongs to that cache if it is relative, lies under ``snapshots/REV/``, and points to a regular file in the same
model's ``blobs/``. After a download with the Xet protocol, that entry is itself a link into a folder that all models
share. The second link is followed too, if it points to a regular file there.

The modes ``auto`` and ``follow`` make an absolute link relative if it stays inside the folder. An inside link may point
to something that is left out, as the links of git-annex point into ``.git``. ``follow`` then adds the target, unless
the target is missing or in the content store. Otherwise the link is stored, with a warning.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, get_args

from ..errors import ConfigurationError

Links = Literal["auto", "follow", "keep"]
"""What to do with a symbolic link that leads out of the folder that is added."""
MAX_HOPS = 40
"""Links in one path after which Linux reports a loop."""
SHARED_BLOB = re.compile(r"([0-9a-f]{2})/\1[0-9a-f]{62}")
SHARED_MARKER = ".huggingface-shared-blobs"


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """Which entries of a folder are added.

    Attributes:
        hidden: whether files and folders whose names start with a dot are added.
        links: ``auto`` follows the outside links of the Hugging Face cache and leaves out the others, ``follow``
            follows all outside links and the links whose target is left out, and ``keep`` stores them as links.
        warn: receives a message about each entry that is left out or cannot be saved later.
        store: the folder of the store that is added to. It is left out, because it holds content for other readers.

    Raises:
        ConfigurationError: `links` has another value.
    """

    hidden: bool = False
    links: Links = "auto"
    warn: Callable[[str], object] = lambda _: None
    store: Path | None = None

    def __post_init__(self) -> None:
        if self.links not in get_args(Links):
            raise ConfigurationError(f"links={self.links!r} is not supported. Use 'auto', 'follow' or 'keep'")


def leads_out(folder: Sequence[str], target: str, read_link: Callable[[tuple[str, ...]], str | None]) -> bool:
    """Whether a link leaves the top folder, even for one step.

    Counting ``..`` is not enough: with ``here -> .``, the target ``here/../secret`` is outside. So links on the way are
    resolved. A link at the end of the target is not resolved, because it is checked by itself.

    Args:
        folder: the names from the top folder to the folder that contains the link.
        read_link: returns the target of the link at a path below the top folder, or None if no link is there.
    """
    if target.startswith("/"):
        return True
    at, left, hops = list(folder), target.split("/")[::-1], 0
    while left:
        name = left.pop()
        if name == "..":
            if not at:
                return True
            at.pop()
        elif name not in {"", "."}:
            further = read_link((*at, name)) if left and hops < MAX_HOPS else None
            if further is None:
                at.append(name)
            elif further.startswith("/"):
                return True
            else:
                left += reversed(further.split("/"))
                hops += 1
    return False


def link_target(path: Path) -> str | None:
    """The target of a symbolic link, or None if the path is not a link."""
    try:
        return os.readlink(path)
    except OSError:
        return None


def passed_paths(link: Path) -> Iterator[Path]:
    """Yield each entry that is passed on the way to a link's final target. The link's folder must be resolved."""
    at, left, hops = link.parent, list(reversed(Path(os.readlink(link)).parts)), 0
    while left and hops < MAX_HOPS:
        name = left.pop()
        if name == "..":
            at = at.parent
            continue
        yield (path := at / name)
        if (further := link_target(path)) is None:
            at = path
        else:
            left += reversed(Path(further).parts)
            hops += 1


def inside_target(link: Path, top: Path) -> str | None:
    """The target to store for a link that points into `top`, or None for an outside link. Both paths are resolved,
    except for the link's own name.

    A target that reaches its place by way of the outside, such as an absolute path, is made relative.
    """
    target = os.readlink(link)
    if not leads_out(link.parent.relative_to(top).parts, target, lambda names: link_target(top.joinpath(*names))):
        return target
    real = Path(os.path.realpath(link))
    return os.path.relpath(real, link.parent) if real.is_relative_to(top) and real.exists() else None


def is_cached_file(link: Path) -> bool:
    """Whether a relative link leads from below ``snapshots/REV/`` to a regular file in the neighbouring ``blobs/``.

    For files that it downloads with Xet, huggingface_hub makes the entry in ``blobs/`` a second link, into a folder
    that all models of the cache share. That one link is accepted, too.

    Args:
        link: a resolved path, except for the link's own name.
    """
    target = Path(os.readlink(link))
    if target.is_absolute() or not link.is_file():
        return False
    blob, real = Path(os.path.realpath(link.parent / target.parent), target.name), Path(os.path.realpath(link))
    model = blob.parent.parent
    if blob.parent.name != "blobs" or model / "snapshots" not in link.parent.parents:
        return False
    shared = model.parent / "blobs"
    return real == blob or (
        real.is_relative_to(shared)
        and SHARED_BLOB.fullmatch(real.relative_to(shared).as_posix()) is not None
        and (shared / SHARED_MARKER).is_file()
    )

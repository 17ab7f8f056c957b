"""Sums of updates whose single parts the coordinator does not see. Pure: machines that take and return bytes.

A round of a scheme goes in steps. In each, the coordinator sends bytes to some learners and takes their answers; a
learner that does not answer has dropped out.

    server = scheme.server(names, size)
    while (messages := server.ask()) is not None:
        server.take(answers to the messages)        # server.fits: the learners train in this step
    total, samples = server.total()
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Protocol, cast

from .._weights import Vector

KINDS = ("masks", "homomorphic")


class Scheme(Protocol):
    """What `Federation(privacy=...)` takes: a value that makes the coordinator's side of each round."""

    @property
    def kind(self) -> str:
        """The scheme's name, by which a learner makes its own side: one of `KINDS`."""
        ...

    def server(self, names: Sequence[str], size: int) -> SchemeServer:
        """The coordinator's side of one round.

        Args:
            names: the learners that are asked, each once.
            size: how many weights the model has.

        Raises:
            ConfigurationError: the scheme's arguments don't suit this many learners.
            ValueError: too few learners are there.
        """
        ...


class SchemeServer(Protocol):
    """The coordinator's side of one round."""

    @property
    def fits(self) -> bool:
        """Whether learners need their changes for the messages that `ask` gave last, so train before they answer."""
        ...

    @property
    def counted(self) -> Sequence[str]:
        """The learners whose changes are in the sum, once `ask` has returned None."""
        ...

    @property
    def left_out(self) -> Mapping[str, str]:
        """The other learners, and why, in a few words."""
        ...

    def ask(self) -> Mapping[str, bytes] | None:
        """The next step's messages, by learner. None: the sum is there."""
        ...

    def take(self, answers: Mapping[str, bytes]) -> None:
        """Takes the step's answers, by learner; false ones count as none. Raises `ValueError` if too few are left."""
        ...

    def total(self) -> tuple[Vector, int]:
        """The sum of samples * change over the learners that count, and the sum of their samples."""
        ...


class SchemeClient(Protocol):
    """A learner's side of one round."""

    def answer(self, data: bytes, change: Vector | None = None, samples: int = 0) -> bytes:
        """The answer to one message.

        Args:
            data: the message.
            change: the new weights minus those that the round began with. Given in the step that `fits`.
            samples: how many examples it comes from, given with it.

        Raises:
            ValueError: the message is false, or an answer would reveal what it must not.
        """
        ...


def client(kind: str, name: str) -> SchemeClient:
    """A learner's side of a new round.

    Args:
        kind: that of the coordinator's `Scheme`.
        name: the learner's, as in `Scheme.server`.

    Raises:
        ValueError: there is no such scheme.
        ConfigurationError: the scheme needs packages that are not installed.
    """
    if kind not in KINDS:
        raise ValueError(f"{kind!r} is no kind of privacy: use one of {', '.join(KINDS)}")
    return cast("SchemeClient", import_module(f"{__name__}.{kind}").client(name))


__all__: list[str] = []

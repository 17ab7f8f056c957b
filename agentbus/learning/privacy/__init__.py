"""The interface of secure aggregation, in which the coordinator learns only the sum of the updates.

The schemes are state machines that take and return bytes, and do no I/O.

A round of a scheme goes in steps. In each, the coordinator sends bytes to some learners and takes their answers; a
learner that does not answer has dropped out.

    server = scheme.server(names, size, precision)
    while (messages := server.ask()) is not None:
        server.take(answers to the messages)        # server.fits: the learners train in this step
    total, samples = server.total()
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from importlib import import_module
from typing import Protocol, cast

from .._weight_serialization import Vector

KINDS = ("masks", "homomorphic")


class Scheme(Protocol):
    """A secure aggregation scheme, as `Federation(privacy=...)` accepts it."""

    @property
    def kind(self) -> str:
        """The name by which a learner creates its own side of the scheme: one of `KINDS`."""
        ...

    def server(self, names: Sequence[str], size: int, precision: int) -> SchemeServer:
        """Create the coordinator's side of one round.

        Args:
            names: the distinct names of the learners.
            size: how many weights the model has.
            precision: the mean must be within about 2^-precision of the largest change.

        Raises:
            ConfigurationError: the scheme's arguments don't suit this many learners.
            ValueError: there are too few learners.
        """
        ...


class SchemeServer(Protocol):
    """The coordinator's side of one round."""

    @property
    def fits(self) -> bool:
        """Whether the learners must train before they can answer the current messages."""
        ...

    @property
    def counted(self) -> Sequence[str]:
        """The learners whose changes are in the sum, once `ask` has returned None."""
        ...

    @property
    def left_out(self) -> Mapping[str, str]:
        """The other learners, each with a short reason."""
        ...

    def ask(self) -> Mapping[str, bytes] | None:
        """Return the messages of the next step by learner, or None when the sum is complete."""
        ...

    def take(self, answers: Mapping[str, bytes]) -> None:
        """Process the answers by learner, and ignore invalid ones. Raises `ValueError` if too few learners are left."""
        ...

    def total(self) -> tuple[Vector, int]:
        """Return the sum of samples * change over the counted learners, and the sum of their samples."""
        ...

    def error(self) -> Vector | float:
        """Return the largest rounding error of the numbers in `total`."""
        ...


class SchemeClient(Protocol):
    """A learner's side of one round."""

    def answer(self, data: bytes, change: Vector | None = None, samples: int = 0) -> bytes:
        """Return the answer to one message.

        Args:
            data: the message.
            change: the new weights minus the weights at the start of the round. Only the step that `fits` needs it.
            samples: the number of examples behind `change`.

        Raises:
            ValueError: the message is invalid, or an answer would reveal a secret.
        """
        ...


def client(kind: str, name: str) -> SchemeClient:
    """Create a learner's side of a new round.

    Args:
        kind: the `kind` of the coordinator's `Scheme`.
        name: the learner's name, as in `Scheme.server`.

    Raises:
        ValueError: there is no such scheme.
        ConfigurationError: the scheme needs packages that are not installed.
    """
    if kind not in KINDS:
        raise ValueError(f"{kind!r} is not a kind of privacy. Use one of {', '.join(KINDS)}")
    return cast("SchemeClient", import_module(f"{__name__}.{kind}").client(name))


__all__: list[str] = []

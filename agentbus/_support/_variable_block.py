"""Sets a context variable for the duration of a block."""

from __future__ import annotations

from contextvars import ContextVar


class VariableBlock[T]:
    """A context manager. `contextmanager` is slower, and fails if the block raises a frozen dataclass."""

    __slots__ = ("_token", "_value", "_variable")

    def __init__(self, variable: ContextVar[T], value: T) -> None:
        self._variable = variable
        self._value = value

    def __enter__(self) -> None:
        self._token = self._variable.set(self._value)

    def __exit__(self, *_: object) -> None:
        try:  # noqa: SIM105 - `suppress` is slower
            self._variable.reset(self._token)
        except ValueError:  # The garbage collector closes an abandoned handler in another context.
            pass

"""Recognizes a `DurableWorker` without importing it, because a program without durable handlers never needs it."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeIs

if TYPE_CHECKING:
    from ._durable_worker import DurableWorker


def is_durable_worker(worker: object) -> TypeIs[DurableWorker]:
    return getattr(worker, "reads_durable_consumer", False)

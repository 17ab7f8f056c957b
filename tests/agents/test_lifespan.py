"""`@lifespan` as a mark: what it takes, and what it says of the rest."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue

import agentbus
from agentbus import Agent, Context, lifespan, on, on_start
from agentbus.errors import DefinitionError


async def nothing(self: Any, ctx: Context) -> None: ...


async def generator(self: Any, ctx: Context) -> AsyncIterator[None]:
    yield


async def without_context(self: Any) -> AsyncIterator[None]:
    yield


def blocking(self: Any, ctx: Context) -> Iterator[None]:
    yield


def test_both_forms_are_collected_in_order_and_inherited() -> None:
    class Base(Agent):
        @lifespan
        async def connect(self, ctx: Context) -> AsyncIterator[None]:
            yield

    class Child(Base):
        @lifespan
        async def serve(self, ctx: Context) -> None: ...

    assert [(spec.name, spec.beside) for spec in Child.behaviors.lifespans] == [("connect", False), ("serve", True)]
    assert agentbus.lifespan is lifespan


@pytest.mark.parametrize(
    ("wrong", "remedy"),
    [
        (lambda: lifespan(blocking), "not a coroutine: write `async def name\\(self, ctx\\): open"),  # type: ignore
        (lambda: lifespan(without_context), "takes \\(self\\): write `async def"),  # type: ignore
        (lambda: lifespan(asynccontextmanager(generator)), "@asynccontextmanager is not needed"),  # type: ignore
        (lifespan, "write @lifespan without brackets"),  # type: ignore
        (lambda: lifespan(on_start(nothing)), "already another behavior. Write two methods"),
        (lambda: on_start(generator), "it has a `yield`: write @lifespan in place of @on_start"),  # type: ignore
    ],
)
def test_wrong_use_fails_at_import_and_says_what_to_write(wrong: Callable[[], object], remedy: str) -> None:
    vars(nothing).clear()
    with pytest.raises(DefinitionError, match=remedy):
        wrong()


def test_a_lifespan_is_no_other_behavior_in_whatever_order() -> None:
    with pytest.raises(DefinitionError, match=r"'both' is both a @lifespan and another behavior\. Write two methods"):

        class Both(Agent):
            @on(StringValue)  # type: ignore
            @lifespan
            async def both(self, ctx: Context, more: object = None) -> None: ...

"""Decides whether a task is waiting for a fake service.

A fake service simulates its latency with `asyncio.sleep`, but a handler also sleeps before a retry. Only the first kind
of sleep may fail, and users do not mark either. This module therefore checks which code contains the sleep:

1. `ServiceCode` follows the references that lead out of the agents. The objects and functions in their constructors'
   arguments are services, and so are the objects in the global and enclosing variables that their code uses.
2. `ServiceDetector` finds the innermost call to such a service in a sleeping task. It excludes the helpers that are
   passed in the same way, such as clocks, back-off policies and clients that retry.

In case of doubt, a sleep does not fail, because an impossible error would fail a correct program.
"""

from __future__ import annotations

import ast
import asyncio
import gc
import linecache
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from types import CodeType, FrameType, FunctionType, MappingProxyType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from .._concurrency._await_chains import module_of, suspended_frames
from ..agents._agent import Agent
from ._fault_points import LIBRARIES
from ._simulated_process import Process
from ._virtual_time import NumberedTask

_CONTAINERS = (dict, list, tuple, set, frozenset, deque, SimpleNamespace, MappingProxyType)
_WRAPPERS = (partial, MethodType, staticmethod, classmethod, property)
_HTTP_CLIENTS = frozenset({"anthropic", "httpx", "httpx2", "openai"})
"""Tests give the clients of these packages a fake transport."""
_WAITING_WORDS = re.compile(r"\b(sleep(er)?|wait|pause|delay|retry|acquire|lock)\b")
"""A helper with such a name is not a service, but a service may use it to simulate latency."""
_PACING_WORDS = re.compile(r"\b(back ?off|throttler?|limiter|rate limit|token bucket)\b")
"""A helper with such a name never simulates the latency of a service."""


@dataclass(frozen=True, slots=True)
class ServiceWait:
    """A call to a fake service that is sleeping.

    Attributes:
        call: The name of the method or function that was called.
        place: The functions and lines inside the service, which are the same for each caller.
        sleep: The frame of `asyncio.sleep`.
        httpx: The package httpx or httpx2, if the service is the transport of one of its clients.
    """

    call: str
    place: tuple[tuple[CodeType, int], ...]
    sleep: FrameType
    httpx: ModuleType | None


class ServiceCode:
    """The code of the fake services that some agents can reach.

    Attributes:
        owners: For each function of a service, the classes that have it. A plain function is its own owner.
        agent_code: The methods and tools of the agents, and the functions that are nested in them.
    """

    def __init__(self, agents: Iterable[Agent]) -> None:
        self.owners: dict[CodeType, set[object]] = {}
        self.agent_code: set[CodeType] = set()
        # A function or class counts as a service only if it was provided, and not if code merely refers to it.
        self._pending: list[tuple[Any, bool]] = [(agent, True) for agent in agents]
        seen: dict[tuple[int, bool], object] = {}  # holds the values, so that their ids stay unique
        while self._pending:
            value, provided = self._pending.pop()
            if (id(value), provided) not in seen:
                seen[id(value), provided] = value
                self._visit(value, provided=provided)

    def _follow(self, values: Iterable[object], *, provided: bool) -> None:
        self._pending += [(value, provided) for value in values]

    def _visit(self, value: Any, *, provided: bool) -> None:
        kind = _type_of(value)
        if issubclass(kind, Agent):
            self._follow([kind, getattr(value, "__made_of__", ())], provided=True)
        elif kind is FunctionType:
            if hasattr(value, "__agentbus_tool__"):
                self._add_agent_code(value)
            elif provided:
                self._add_service(value, value.__code__)
            self._follow(_variables(value), provided=False)
        elif issubclass(kind, type):
            self._visit_class(value, provided=provided)
        elif _is_application(kind.__module__):
            self._follow([kind, *gc.get_referents(value)], provided=True)
        elif issubclass(kind, _CONTAINERS + _WRAPPERS):
            self._follow(gc.get_referents(value), provided=provided)
        elif kind.__module__ == "unittest.mock" or str(kind.__module__).partition(".")[0] in _HTTP_CLIENTS:
            self._follow(gc.get_referents(value), provided=True)

    def _visit_class(self, kind: type[object], *, provided: bool) -> None:
        members = [each for base in kind.__mro__ if _is_application(base.__module__) for each in vars(base).values()]
        members += [function for member in members for function in _behavior_functions(member)]
        self._follow(members, provided=False)
        for member in members:
            for function in _layers(member):
                if issubclass(kind, Agent):
                    self._add_agent_code(function)
                elif provided:
                    self._add_service(function, kind)

    def _add_agent_code(self, function: FunctionType) -> None:
        for layer in _layers(function):
            self.agent_code.update(_nested_code(layer.__code__))

    def _add_service(self, function: FunctionType, owner: object) -> None:
        for layer in _layers(function):
            for code in _nested_code(layer.__code__):
                self.owners.setdefault(code, set()).add(owner)
            # The objects that a service creates, such as its connections, are services too.
            self._follow((each for each in _variables(layer) if issubclass(_type_of(each), type)), provided=True)


class ServiceDetector:
    """Recognizes the waits of fake services during one run.

    Args:
        agents_of: Returns the agents that the named node is hosting.
    """

    def __init__(self, agents_of: Callable[[str], Sequence[Agent]]) -> None:
        self._agents_of = agents_of
        self._code: dict[tuple[Process, int], ServiceCode] = {}  # by process and number of agents
        self._clients: set[CodeType] = set()  # the functions that were seen to call another service

    def wait_of(self, task: NumberedTask[Any]) -> ServiceWait | None:
        """Return the call in which a suspended task of a node sleeps, or None if the task waits for anything else."""
        *frames, sleep = suspended_frames(task)
        # `sleep(0)` has no future that could fail.
        if task.process is None or sleep.f_code is not asyncio.sleep.__code__ or "future" not in sleep.f_locals:
            return None
        services = self._services_of(task.process)
        chain = [(frame.f_code, frame.f_lineno) for frame in _after_last_library(frames)]
        if task.creator in services.owners and not _is_handler_code(task.creator, services):
            if task.is_detached:  # Nobody would receive the error of a service's own background task.
                return None
            chain.insert(0, (task.creator, 0))
        calls = _service_calls([code for code, _ in chain], services)
        if not calls:
            return None
        self._clients.update(chain[index][0] for index in calls[:-1])
        place = tuple(chain[calls[0] :])
        called, _ = chain[calls[-1]]
        if any(_is_named(code, _PACING_WORDS) or line in _except_lines(code) for code, line in chain[calls[-1] :]):
            return None
        packages = (module_of(frame).partition(".")[0] for frame in frames)
        httpx = next((sys.modules[name] for name in packages if name in ("httpx", "httpx2")), None)
        return None if called in self._clients else ServiceWait(_name(called), place, sleep, httpx)

    def _services_of(self, process: Process) -> ServiceCode:
        agents = self._agents_of(process.name)
        key = process, len(agents)
        if key not in self._code:
            self._code[key] = ServiceCode(agents)
        return self._code[key]


def _after_last_library(frames: Sequence[FrameType]) -> list[FrameType]:
    """Return the application's innermost frames. There are none if agentbus or an installed package is sleeping."""
    own: list[FrameType] = []
    for frame in frames:
        module = module_of(frame)
        if _is_application(module):
            own.append(frame)
        elif module.partition(".")[0] not in sys.stdlib_module_names and frame.f_code.co_qualname != "Simulation.sleep":
            own.clear()
    return own


def _service_calls(chain: Sequence[CodeType], services: ServiceCode) -> list[int]:
    """Return the positions at which a chain of calls enters another service, after the last code of a handler."""
    calls: list[int] = []
    current: set[object] = set()
    for index, code in enumerate(chain):
        if _is_handler_code(code, services):
            calls.clear()
            current = set()
        elif (owners := services.owners.get(code)) and owners.isdisjoint(current):
            current = owners
            if not _is_named(code, _WAITING_WORDS):
                calls.append(index)
    return calls


def _is_handler_code(code: CodeType, services: ServiceCode) -> bool:
    return code in services.agent_code or "ctx" in (*code.co_varnames, *code.co_freevars)


@lru_cache(maxsize=1024)
def _except_lines(code: CodeType) -> frozenset[int]:
    """Return the lines in the ``except`` blocks of a function, where a sleep is the pause before a retry."""
    try:
        tree = ast.parse("".join(linecache.getlines(code.co_filename)))
    except SyntaxError:  # The file has changed since its import.
        return frozenset()
    blocks = [each for each in ast.walk(tree) if isinstance(each, ast.ExceptHandler)]
    own = [each for each in blocks if each.lineno > code.co_firstlineno]
    return frozenset(line for each in own for line in range(each.lineno, (each.end_lineno or each.lineno) + 1))


def _is_named(code: CodeType, pattern: re.Pattern[str]) -> bool:
    words = re.findall(r"[A-Z]?[a-z]+", _name(code))
    return pattern.search(" ".join(words).lower()) is not None


def _name(code: CodeType) -> str:
    return code.co_qualname.rpartition("<locals>.")[2]


def _is_application(module: object) -> bool:
    """Return whether the named module belongs neither to Python, nor to agentbus, nor to an installed package."""
    if not isinstance(module, str) or module.partition(".")[0] in LIBRARIES:
        return False
    file = getattr(sys.modules.get(module), "__file__", None) or ""
    return "site-packages" not in file and "dist-packages" not in file


def _type_of(value: object) -> type[object]:
    """Return the real type. `isinstance` would run the code of proxies and mocks."""
    return type(value)


def _behavior_functions(member: object) -> list[FunctionType]:
    """Return the methods inside a descriptor that ``@rpc`` or a bidding policy has created."""
    if not any(base.__module__.startswith("agentbus.agents.") for base in type(member).__mro__):
        return []
    return [each for each in getattr(member, "__dict__", {}).values() if isinstance(each, FunctionType)]


def _layers(function: Any) -> Iterator[FunctionType]:
    """Yield a function and the functions that it decorates, as far as they belong to the application."""
    while _type_of(function) in (FunctionType, staticmethod, classmethod):
        if isinstance(function, FunctionType) and _is_application(function.__globals__.get("__name__")):
            yield function
        function = getattr(function, "__wrapped__", None)


def _nested_code(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested_code(constant)


def _variables(function: FunctionType) -> Iterator[object]:
    """Yield the defaults of a function, and the values of the global and enclosing variables that it uses."""
    for layer in _layers(function):
        yield layer.__defaults__
        yield layer.__kwdefaults__
        yield from gc.get_referents(*layer.__closure__ or ())
        names = {name for code in _nested_code(layer.__code__) for name in code.co_names}
        for value in [layer.__globals__[name] for name in names & layer.__globals__.keys()]:
            if _type_of(value) is ModuleType and _is_application(value.__name__):
                yield from (value.__dict__.get(name) for name in names)
            else:
                yield value

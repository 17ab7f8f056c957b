"""Runs a WASI command module so that equal input gives equal output.

wasmtime's own WASI gives a module the clock, random numbers, sleep and the metadata of its streams. This module
therefore implements the few WASI calls that a filter needs, in memory. All other WASI calls return an error.

Fuel counts only the module's own instructions, so the number of WASI calls has a limit that follows from the fuel.

Reference: WebAssembly System Interface, preview 1. Wasmtime, "Deterministic Wasm Execution".
"""

from __future__ import annotations

import atexit
import hashlib
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, lru_cache, partial
from typing import TYPE_CHECKING, Any, NoReturn

from .._support._validation import check_bytes
from .._text._strings import clip
from ..errors import ConfigurationError
from ._model import check_amount

if TYPE_CHECKING:
    import wasmtime

FUEL = 10**10
MEMORY = 64 << 20
MAX_OUTPUT = 1 << 20
CALL_FUEL = 20_000
"""A module may make one WASI call for this much fuel, which takes about as long, in addition to `FREE_CALLS`."""
FREE_CALLS = 1000
MAX_BUFFERS = 1024
"""The most buffers in one read or write, as ``IOV_MAX`` in POSIX."""
MAX_TABLE = 1 << 20
FEATURES = ("fixed_clock", "seeded_random")
"""The options of `run_wasm` that a job can ask for."""
CLOCK_NS = 946_684_800 * 10**9
"""The start of the year 2000. Some runtimes take the time 0 for an error."""
LAST_WORDS = 160
"""The bytes at the end of standard error that explain a failure."""

_WASI = "wasi_snapshot_preview1"
_EBADF, _EFAULT, _EINVAL, _ENOSYS = 8, 21, 28, 52
_OUT_OF_FUEL = "out of fuel"
_UNAVAILABLE = {
    f"{group}_{call}"
    for group, calls in {
        "clock": "res_get time_get",
        "fd": "advise allocate datasync fdstat_set_flags fdstat_set_rights filestat_get filestat_set_size "
        "filestat_set_times pread prestat_dir_name pwrite readdir renumber seek sync tell",
        "path": "create_directory filestat_get filestat_set_times link open readlink remove_directory rename symlink "
        "unlink_file",
        "poll": "oneoff",
        "proc": "raise",
        "random": "get",
        "sched": "yield",
        "sock": "accept recv send shutdown",
    }.items()
    for call in calls.split()
}
_Calls = dict[str, tuple[Callable[..., int], int]]
_LOCK = threading.Lock()
"""wasmtime's Python package stores callbacks and their exceptions in global variables."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of running a WebAssembly module.

    Attributes:
        output: The standard output. It is empty if the module failed.
        trap: Why the module failed, such as ``out of fuel`` or ``exit status 2``, or empty. If the module ended itself,
            the end of its standard error follows.
    """

    output: bytes = b""
    trap: str = ""


def require_wasmtime() -> None:
    """Raise `ConfigurationError` if the extra is missing."""
    try:
        import wasmtime  # noqa: F401 # pyright: ignore[reportUnusedImport]
    except ModuleNotFoundError:
        raise ConfigurationError('wasmtime is not installed. Run pip install "agentbus-network[wasm]"') from None


def run_wasm(
    module: bytes,
    stdin: bytes,
    fuel: int = FUEL,
    memory: int = MEMORY,
    max_output: int = MAX_OUTPUT,
    *,
    fixed_clock: bool = False,
    seeded_random: bool = False,
) -> Outcome:
    """Run a WebAssembly program (a WASI command module) without files, network, clock, random numbers or sleep.

    The call blocks, and only one runs at a time in each process. In an agent, write
    ``await ctx.work(run_wasm, module, stdin, process=True)``, which also ends the run when the handler is cancelled.

    The same input always gives the same output. The module has no arguments or environment variables, and NaNs are
    canonical. Threads, 64-bit memory, garbage collection and exceptions are switched off. A module may make 1,000 WASI
    calls, plus one for each 20,000 units of `fuel`, and then ends with the trap `out of fuel`. Too much output, an exit
    status other than 0 and an unknown import are traps too. A trap names the last refused WASI call.
    Without a trap, standard error is discarded. The sandbox reserves more than 4 GiB of address space, so it raises
    `MemoryError` under a lower ``ulimit -v``.

    Args:
        module: The bytes of the ``.wasm`` file.
        fuel: The approximate maximum number of instructions to execute.
        memory: The maximum memory in bytes. Beyond this limit, ``malloc`` fails in the module.
        max_output: The maximum size of the standard output, in bytes.
        fixed_clock: Give the module clocks that always show 2000-01-01 00:00 UTC.
        seeded_random: Give the module random bytes that depend only on `stdin`, as Rust's ``HashMap`` needs. Anyone who
            knows the input can predict them, so they are useless for keys, and for noise that protects private data.

    Returns:
        An `Outcome`, whose `trap` reports every problem with the module, even invalid WebAssembly.

    Raises:
        ConfigurationError: An argument is invalid, or the extra ``wasm`` is not installed.
        MemoryError: This process cannot provide the memory for the run. The module is not at fault.
    """
    features = feature_names(fixed_clock=fixed_clock, seeded_random=seeded_random)
    return run_with_seed(module, stdin, fuel, memory, max_output, features, stdin)


def feature_names(*, fixed_clock: bool, seeded_random: bool) -> list[str]:
    return [name for name, wanted in zip(FEATURES, (fixed_clock, seeded_random), strict=True) if wanted]


def run_with_seed(
    module: bytes, stdin: bytes, fuel: int, memory: int, max_output: int, features: list[str], seed: bytes
) -> Outcome:
    """Like `run_wasm`, but the random bytes depend only on `seed`."""
    check_bytes("module", module)
    check_bytes("stdin", stdin)
    fuel, memory = check_amount("fuel", fuel, 1), check_amount("memory", memory, 1)
    system = _System(bytes(stdin), check_amount("max_output", max_output, 0), FREE_CALLS + fuel // CALL_FUEL)
    calls = system.calls(features, bytes(seed))
    require_wasmtime()
    with _LOCK:
        if trap := _run(bytes(module), system, calls, fuel, memory):
            _check_host(memory)
    return Outcome(trap=trap) if trap else Outcome(bytes(system.output))


@cache
def _engine() -> wasmtime.Engine:
    import wasmtime

    config = wasmtime.Config()
    config.consume_fuel = config.cranelift_nan_canonicalization = config.wasm_relaxed_simd_deterministic = True
    config.wasm_threads = config.wasm_memory64 = config.wasm_gc = config.wasm_exceptions = False
    return wasmtime.Engine(config)


@lru_cache(maxsize=4)
def _compiled(module: bytes) -> wasmtime.Module:
    import wasmtime

    return wasmtime.Module(_engine(), module)


@atexit.register
def release_cached_modules() -> None:
    """Free the cached objects while wasmtime's library is loaded. Later, their destructors would print tracebacks."""
    _compiled.cache_clear()
    _engine.cache_clear()


def _check_host(memory: int) -> None:
    """Raise `MemoryError` if this process cannot give a module its memory, which would look like the module's fault."""
    import wasmtime

    try:
        probe = wasmtime.Module(_engine(), f"(module (memory {min(memory >> 16, 1 << 16)}))")
        with wasmtime.Store(_engine()) as store:
            wasmtime.Instance(store, probe, [])
    except wasmtime.WasmtimeError as error:
        raise _host_failure(error) from None


def _host_failure(error: Exception) -> MemoryError:
    return MemoryError(
        f"this machine cannot run the sandbox ({' '.join(str(error).split())[:200]}). The sandbox reserves more than "
        "4 GiB of address space, so remove limits such as `ulimit -v`"
    )


def _is_valid(binary: bytes) -> bool:
    import wasmtime

    try:
        wasmtime.Module.validate(_engine(), binary)
    except wasmtime.WasmtimeError, ValueError:
        return False
    return True


def _run(binary: bytes, system: _System, calls: _Calls, fuel: int, memory: int) -> str:
    """Return the trap, or an empty string. Providers compare traps, so the texts do not come from wasmtime."""
    import wasmtime

    try:
        module = _compiled(binary)
    except (wasmtime.WasmtimeError, ValueError) as error:
        if _is_valid(binary):
            raise _host_failure(error) from None
        return "the program is not a valid 32-bit WebAssembly module"
    with wasmtime.Store(_engine()) as store, wasmtime.Linker(_engine()) as linker:
        store.set_fuel(fuel)
        store.set_limits(memory_size=memory, table_elements=MAX_TABLE, instances=1, tables=4, memories=1)
        linker.allow_shadowing = True  # a module may import one function twice
        i32 = wasmtime.ValType.i32()
        for wanted in module.imports:
            name, kind = wanted.name or "", wanted.type
            known = name in calls or name in _UNAVAILABLE
            if wanted.module != _WASI or not known or not isinstance(kind, wasmtime.FuncType):
                return f"unknown import {clip(f'{wanted.module}.{name}', 200)!r}"
            call, count = calls.get(name, (partial(system.refuse, name), None))
            takes = kind.params if count is None else [i32] * count
            if name == "clock_time_get" and count:
                takes[1] = wasmtime.ValType.i64()
            signature = wasmtime.FuncType(takes, [] if name == "proc_exit" else [i32])
            linker.define_func(_WASI, name, signature, partial(system.enter, call), access_caller=True)
        try:
            start = linker.instantiate(store, module).exports(store).get("_start")
            if not isinstance(start, wasmtime.Func):
                return "the module exports no function _start"
            start(store)
        except _Exit as ended:
            return ended.trap
        except wasmtime.Trap as trap:
            if trap.trap_code is wasmtime.TrapCode.UNREACHABLE:  # abort(), a failed assertion or a panic
                return system.explained("unreachable")
            return trap.trap_code.name.lower().replace("_", " ") if trap.trap_code is not None else "trap"
        except wasmtime.WasmtimeError:
            return f"the module needs more than memory={memory} bytes to start, or has the wrong types for WASI"
    return ""


class _Exit(Exception):
    """Ends the module from within a WASI call."""

    def __init__(self, trap: str) -> None:
        self.trap = trap


class _BadAddress(Exception):
    """A pointer is outside the module's memory."""


class _Memory:
    """The calling module's memory, with bounds checks."""

    def __init__(self, caller: Any) -> None:
        memory = caller.get("memory")
        if not hasattr(memory, "get_buffer_ptr"):
            raise _Exit("the module exports no memory")
        self._view = memoryview(memory.get_buffer_ptr(caller) if memory.data_len(caller) else bytearray()).cast("B")

    def at(self, address: int, size: int) -> memoryview:
        if address + size > len(self._view):
            raise _BadAddress
        return self._view[address : address + size]

    def write(self, address: int, data: bytes) -> None:
        self.at(address, len(data))[:] = data


def _constant(errno: int, *_: object) -> int:
    return errno


class _System:
    """The WASI calls of one run. Each takes the memory and unsigned arguments, and returns an error number."""

    def __init__(self, stdin: bytes, max_output: int, calls: int) -> None:
        self.output = bytearray()
        self._stdin = stdin
        self._position = 0
        self._max_output = max_output
        self._calls_left = calls
        self._stderr = b""
        self._refused = ""
        self._seed = b""

    def calls(self, features: list[str], seed: bytes) -> _Calls:
        """Return each call with its number of arguments."""
        succeed = partial(_constant, 0)
        calls: _Calls = {
            "args_get": (succeed, 2),
            "args_sizes_get": (self._no_strings, 2),
            "environ_get": (succeed, 2),
            "environ_sizes_get": (self._no_strings, 2),
            "fd_close": (succeed, 1),
            "fd_fdstat_get": (self._status, 2),
            "fd_prestat_get": (partial(_constant, _EBADF), 2),  # ends the C library's search for folders
            "fd_read": (self._read, 4),
            "fd_write": (self._write, 4),
            "proc_exit": (self._exit, 1),
        }
        if "fixed_clock" in features:
            calls |= {
                "clock_res_get": (partial(self._clock, 1), 2),
                "clock_time_get": (partial(self._clock, CLOCK_NS), 3),
            }
        if "seeded_random" in features:
            self._seed = hashlib.sha256(seed).digest()
            calls["random_get"] = (self._random, 2)
        return calls

    def enter(self, call: Callable[..., int], caller: Any, *arguments: object) -> int:
        self._spend(1)
        try:
            return call(_Memory(caller), *(each & 0xFFFFFFFF for each in arguments if isinstance(each, int)))
        except _BadAddress:
            return _EFAULT

    def refuse(self, name: str, *_: object) -> int:
        if not name.startswith("fd_"):  # C libraries probe their streams, and expect errors
            self._refused = name
        return _ENOSYS

    def explained(self, trap: str) -> str:
        """Add the likely cause to a trap. Use it only where the module ends itself, because the point at which fuel or
        stack run out differs between providers.
        """
        if words := " ".join(self._stderr.decode(errors="replace").split()):
            trap += f", after it wrote {words!r}"
        return f"{trap} (the sandbox refused {self._refused})" if self._refused else trap

    def _spend(self, calls: int) -> None:
        self._calls_left -= calls
        if self._calls_left < 0:
            raise _Exit(_OUT_OF_FUEL)

    def _no_strings(self, memory: _Memory, count: int, size: int) -> int:
        memory.write(count, bytes(4))
        memory.write(size, bytes(4))
        return 0

    def _clock(self, value_ns: int, memory: _Memory, clock: int, *arguments: int) -> int:
        if clock > 3:
            return _EINVAL
        memory.write(arguments[-1], struct.pack("<Q", value_ns))
        return 0

    def _random(self, memory: _Memory, address: int, size: int) -> int:
        buffer = memory.at(address, size)
        self._spend(size // 4096)
        stream = hashlib.shake_256(self._seed).digest(32 + size)
        self._seed, buffer[:] = stream[:32], stream[32:]
        return 0

    def _status(self, memory: _Memory, fd: int, address: int) -> int:
        if fd > 2:
            return _EBADF
        right = 1 << 6 if fd else 1 << 1  # fd_write or fd_read, on a file of unknown type
        memory.write(address, struct.pack("<8xQ8x", right))
        return 0

    def _buffers(self, memory: _Memory, vectors: int, count: int) -> list[memoryview]:
        self._spend(count // 16)
        return [memory.at(address, size) for address, size in struct.iter_unpack("<II", memory.at(vectors, 8 * count))]

    def _read(self, memory: _Memory, fd: int, vectors: int, count: int, result: int) -> int:
        if fd != 0 or count > MAX_BUFFERS:
            return _EBADF if fd != 0 else _EINVAL
        start = self._position
        for buffer in self._buffers(memory, vectors, count):
            data = self._stdin[self._position : self._position + len(buffer)]
            buffer[: len(data)] = data
            self._position += len(data)
        memory.write(result, struct.pack("<I", self._position - start))
        return 0

    def _write(self, memory: _Memory, fd: int, vectors: int, count: int, result: int) -> int:
        if fd not in (1, 2) or count > MAX_BUFFERS:
            return _EBADF if fd not in (1, 2) else _EINVAL
        buffers = self._buffers(memory, vectors, count)
        size = sum(map(len, buffers))
        if fd == 1:
            if len(self.output) + size > self._max_output:
                raise _Exit(f"more than {self._max_output} bytes of output")
            self.output += b"".join(buffers)
        else:
            self._stderr = b"".join([self._stderr, *(buffer[-LAST_WORDS:] for buffer in buffers)])[-LAST_WORDS:]
        memory.write(result, struct.pack("<I", min(size, 0xFFFFFFFF)))
        return 0

    def _exit(self, _: _Memory, status: int) -> NoReturn:
        raise _Exit(self.explained(f"exit status {status}") if status else "")

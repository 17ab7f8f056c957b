"""`Provider`, the agent that sells CPU time."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import ClassVar

from .._support._message_limits import STREAMING_CONCURRENCY
from .._support._validation import number, signature_of
from ..agents._agent import Agent
from ..agents._decorators import rpc
from ..agents._handler_context import Context
from ..errors import ConfigurationError, DeadlineExceeded
from ._codec import ChunkResult, RunChunk
from ._metering import PriceMeter
from ._model import MAX_AMOUNT, Tariff, check_amount
from ._payments import Payments
from ._refusals import refused
from ._sandbox import FEATURES, FUEL, Outcome, require_wasmtime, run_wasm

MAX_PROGRAM = 64 << 20
CACHED_PROGRAMS = 4
CREDIT_CHUNKS = 100


class Provider(Agent):
    """Runs WebAssembly for buyers that call `compute`, one chunk at a time in a separate process.

    The agent and its escrow account have the node's name.

    Args:
        price: The price of one chunk in ticks, even if the program fails.
        max_fuel: The highest `fuel` that a job may ask for.
        max_memory: The highest `memory` that a job may ask for.
        max_run_s: The time limit for one chunk, including compilation. A longer run is stopped and not paid.
        credit: The most that a buyer may owe, by default the price of 100 chunks.
        payments: By default, `EscrowPayments`.

    Raises:
        ConfigurationError: An argument is invalid, or the extra ``wasm`` is not installed.
    """

    __agentbus_singleton__ = "each buyer's tab belongs to one process"
    description: ClassVar[str] = "Runs WebAssembly for a price."
    named_after_node: ClassVar[bool] = True

    def __init__(
        self,
        price: int,
        *,
        max_fuel: int = FUEL,
        max_memory: int = 256 << 20,
        max_run_s: float = 300.0,
        credit: int | None = None,
        payments: Payments | None = None,
    ) -> None:
        require_wasmtime()
        price = check_amount("price", price, 1)
        credit = min(CREDIT_CHUNKS * price, MAX_AMOUNT) if credit is None else check_amount("credit", credit, price)
        self._tariff = Tariff(price, 0, 0, credit)
        self.max_fuel = check_amount("max_fuel", max_fuel, 1)
        self.max_memory = check_amount("max_memory", max_memory, 1)
        self.max_run_s = number("max_run_s", max_run_s)
        if not self.max_run_s > 0:
            raise ConfigurationError(f"max_run_s={max_run_s!r} is invalid. Use seconds above 0")
        if payments is not None:
            self.payments = payments
        self._programs: dict[str, bytes] = {}
        self._turn = asyncio.Lock()

    async def execute(
        self, program: bytes, chunk: bytes, fuel: int, memory: int, ctx: Context, **features: bool
    ) -> Outcome:
        """Run one chunk. Override this method to run it elsewhere, or to simulate a faulty provider in a test.

        `features` holds the job's ``fixed_clock`` and ``seeded_random``, if set. The provider lists only the options
        that this method accepts. If the provider itself fails, raise an error instead of returning a trap.
        """
        return await ctx.work(partial(run_wasm, **features), program, chunk, fuel, memory, process=True)

    def _features(self) -> tuple[str, ...]:
        parameters = signature_of(self.execute).parameters
        any_keyword = any(each.kind is each.VAR_KEYWORD for each in parameters.values())
        return tuple(name for name in FEATURES if any_keyword or name in parameters)

    @rpc(RunChunk, ChunkResult, concurrency=STREAMING_CONCURRENCY)
    @PriceMeter(lambda provider: provider._tariff, lambda provider: provider._features()).mark
    async def run_chunk(self, asked: RunChunk, ctx: Context) -> ChunkResult:
        """Run a WASI command module on one chunk of input."""
        for name, wanted, most in (("fuel", asked.fuel, self.max_fuel), ("memory", asked.memory, self.max_memory)):
            if not 0 < wanted <= most:
                raise refused(
                    "too large", f"{name}={wanted} is outside this provider's limits. Use 1 to max_{name}={most}"
                )
        features = dict.fromkeys(asked.features, True)
        if features and not features.keys() <= set(self._features()):
            raise refused("terms", f"this provider supports only the features {self._features()}. Use another provider")
        program = await self._program(asked.program, ctx)
        async with self._turn:
            try:
                async with asyncio.timeout(self.max_run_s):
                    outcome = await self.execute(program, asked.input, asked.fuel, asked.memory, ctx, **features)
            except TimeoutError:
                text = f"the chunk ran for longer than this provider's max_run_s={self.max_run_s:g}. Use smaller chunks"
                raise DeadlineExceeded(text) from None
        return ChunkResult(output=outcome.output, trap=outcome.trap, features=features)

    async def _program(self, address: str, ctx: Context) -> bytes:
        program = self._programs.get(address)
        if program is None:
            async with ctx.content.open(address) as file:
                if (size := await file.size()) > MAX_PROGRAM:
                    raise refused("too large", f"the program has {size} bytes. A provider runs at most {MAX_PROGRAM}")
                program = self._programs[address] = await file.read()
            if len(self._programs) > CACHED_PROGRAMS:
                del self._programs[next(iter(self._programs))]
        return program

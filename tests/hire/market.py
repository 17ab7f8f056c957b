"""Sellers, providers and programs for the tests."""

import asyncio

from wasmtime import wat2wasm

from agentbus import Agent, Message, Refused, on_start, rpc
from agentbus.hire import Outcome, Provider, priced, run_wasm
from agentbus.market import EscrowClient, EscrowLedger


class Words(Message, package="tests.hire"):
    count: int = 0
    size: int = 0
    fail_at: int | None = None
    pause_s: float = 0.0


class Word(Message, package="tests.hire"):
    text: str


class WithAccount(Agent):
    @on_start
    async def open_account(self, ctx):
        await EscrowClient(ctx).open(f"{ctx.me}-opens", ctx.me)


def shop(call=5, part=1, byte=2, credit=1000):
    class Shop(WithAccount):
        @rpc(Words, Word)
        @priced(call=call, part=part, byte=byte, credit=credit)
        async def words(self, asked, ctx):
            """Sells words.

            More text."""
            for number in range(asked.count):
                if number == asked.fail_at:
                    raise Refused("no more words")
                if asked.pause_s:
                    await asyncio.sleep(asked.pause_s)
                yield Word(text="x" * (asked.size or 4))

        @rpc(Word, Word)
        @priced(call=call, part=part, byte=byte, credit=credit)
        async def echo(self, word, ctx):
            return Word(text=word.text + ctx.budget)

    return Shop()


def cost(parts):
    """The default price of a call with `parts` words of four letters."""
    return 5 + parts * (1 + 2 * Word(text="xxxx").ByteSize()) if parts else 0


async def fund(bank, node, amount=10**9):
    await EscrowClient(node).open(f"{node.name}-opens", node.name)
    if amount:
        await EscrowClient(bank).transfer(f"{node.name}-in", "bank", node.name, amount)


async def market(sim, seller=None, funds=10**9, config=None):
    """Starts a ledger, a seller and a buyer, and returns the bank's and the buyer's nodes."""
    sim.link(delay_s=(0.0001, 0.001))
    bank = await sim.node("bank", agents={"ledger": EscrowLedger(issuer="bank", config=config)})
    await sim.node("store", agents={"shop": seller or shop()})
    buyer = await sim.node("buyer")
    await fund(bank, buyer, funds)
    return bank, buyer


async def read(tab, words, most=None):
    count = 0
    async with tab.stream(words, Word) as answer:
        async for _ in answer:
            count += 1
            if count == most:
                break
    return count


def program(body, imports="", pages=1):
    return bytes(
        wat2wasm(f"""(module
        (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
        (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
        {imports}
        (memory (export "memory") {pages})
        (func $put (param $size i32)
            (i32.store (i32.const 0) (i32.const 16)) (i32.store (i32.const 4) (local.get $size))
            (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8))))
        (func (export "_start") {body}))""")
    )


ECHO = program("""
    (i32.store (i32.const 0) (i32.const 16)) (i32.store (i32.const 4) (i32.const 60000))
    (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))
    (if (i32.eq (i32.load8_u (i32.const 16)) (i32.const 33)) (then unreachable))
    (call $put (i32.load (i32.const 8)))""")
"""Copies its input, and traps if the input starts with an exclamation mark."""

RANDOM = program(
    """(drop (call $f (i32.const 16) (i32.const 8))) (drop (call $f (i32.const 24) (i32.const 8)))
    (call $put (i32.const 16))""",
    '(import "wasi_snapshot_preview1" "random_get" (func $f (param i32 i32) (result i32)))',
)
"""Writes the results of two requests for eight random bytes."""


class RealProvider(WithAccount, Provider):
    pass


class InlineProvider(RealProvider):
    """Runs the sandbox without a process. `fault` may change the outcome of each run."""

    def __init__(self, fault=None, price=10, **limits):
        super().__init__(price, **limits)
        self.fault, self.runs = fault, 0

    async def execute(self, program, chunk, fuel, memory, ctx):
        self.runs += 1
        await asyncio.sleep(0)
        if self.fault is not None and (output := await self.fault(self.runs)) is not None:
            return Outcome(output)
        return run_wasm(program, chunk, fuel, memory)

"""The WebAssembly sandbox."""

import struct
import subprocess
import sys

import pytest

from agentbus.hire import Outcome, run_wasm

from .market import ECHO, RANDOM, program


def wasi(name, takes):
    return f'(import "wasi_snapshot_preview1" "{name}" (func $f (param {takes}) (result i32)))'


SLEEP = "(call $f (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 0))"


def test_a_module_maps_its_input_to_its_output():
    assert run_wasm(ECHO, b"boat") == Outcome(b"boat")
    assert run_wasm(program("(call $put (i32.const 2)) (call $exit (i32.const 0)) unreachable"), b"").output == bytes(2)


@pytest.mark.parametrize(
    ("module", "trap"),
    [
        (program("(loop $again (br $again))"), "out of fuel"),
        (program(f"(loop $again (drop {SLEEP}) (br $again))", wasi("poll_oneoff", "i32 i32 i32 i32")), "out of fuel"),
        (program("(loop $again (call $put (i32.const 60000)) (br $again))"), "more than 1048576 bytes of output"),
        (program("", pages=65536), "needs more than memory="),
        (program("", pages="i64 131072"), "not a valid"),
        (program("(call $exit (memory.grow (i32.const 131072)))"), "exit status 4294967295"),
        (program("", '(import "env" "system" (func))'), "unknown import 'env.system'"),
        (program("", wasi("made_up", "i32")), "unknown import"),
        (program("(call $exit (call $f (i32.const 0) (i32.const 8)))", wasi("random_get", "i32 i32")), "status 52"),
        (
            program(
                "(call $exit (call $f (i32.const 0) (i64.const 0) (i32.const 0)))",
                wasi("clock_time_get", "i32 i64 i32"),
            ),
            "status 52",
        ),
        (program("(call $exit (call $read (i32.const 0) (i32.const -8) (i32.const 2) (i32.const 0)))"), "status 21"),
        (program("unreachable"), "unreachable"),
        (b"\x7fELF\xff", "not a valid"),
        (b"", "not a valid"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_module_ends_in_a_trap(module, trap):
    outcome = run_wasm(module, b"", fuel=10**6)
    assert trap in outcome.trap
    assert outcome.output == b""


def test_a_module_that_ends_itself_is_quoted():
    complain = """
        (i32.store (i32.const 16) (i32.const 0x0a646162))
        (i32.store (i32.const 0) (i32.const 16)) (i32.store (i32.const 4) (i32.const 4))
        (drop (call $write (i32.const 2) (i32.const 0) (i32.const 1) (i32.const 8)))"""
    for end, trap in (
        ("", ""),
        ("(call $exit (i32.const 0))", ""),
        ("(call $exit (i32.const 3))", "exit status 3, after it wrote 'bad'"),
        ("unreachable", "unreachable, after it wrote 'bad'"),
        ("(loop $again (br $again))", "out of fuel"),
    ):
        assert run_wasm(program(complain + end), b"", fuel=10**6) == Outcome(trap=trap)
    gives_up = program("(drop (call $f (i32.const 0) (i32.const 8))) unreachable", wasi("random_get", "i32 i32"))
    assert run_wasm(gives_up, b"").trap == "unreachable (the sandbox refused random_get)"


def test_a_module_gets_a_fixed_clock_and_seeded_random_bytes_only_on_request():
    ask = "(i32.store (i32.const 24) (call $f (i32.const 0) (i64.const 0) (i32.const 16))) (call $put (i32.const 12))"
    clock = program(ask, wasi("clock_time_get", "i32 i64 i32"))
    assert run_wasm(clock, b"", seeded_random=True).output == struct.pack("<QI", 0, 52)
    assert run_wasm(clock, b"", fixed_clock=True).output == struct.pack("<QI", 946_684_800 * 10**9, 0)
    assert run_wasm(RANDOM, b"a", fixed_clock=True).output == bytes(16)
    first, again, other = (run_wasm(RANDOM, chunk, seeded_random=True).output for chunk in (b"a", b"a", b"b"))
    assert first == again != other
    assert first[:8] != first[8:]


@pytest.mark.slow
def test_a_limit_of_the_machine_is_not_a_trap():
    script = f"""
import resource
from agentbus.hire import run_wasm
resource.setrlimit(resource.RLIMIT_AS, (4 * 10**9, 4 * 10**9))
print(run_wasm({ECHO!r}, b"chunk"))
"""
    ended = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert (ended.stdout, "MemoryError: this machine cannot run the sandbox" in ended.stderr) == ("", True)


def test_nans_are_canonical():
    body = "(f32.store (i32.const 16) (f32.div (f32.load (i32.const 32)) (f32.load (i32.const 32))))"
    assert run_wasm(program(f"{body} (call $put (i32.const 4))"), b"").output == struct.pack("<I", 0x7FC00000)

"""The WebAssembly sandbox."""

import struct

import pytest

from agentbus.hire import Outcome, run_wasm

from .market import ECHO, program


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


def test_nans_are_canonical():
    body = "(f32.store (i32.const 16) (f32.div (f32.load (i32.const 32)) (f32.load (i32.const 32))))"
    assert run_wasm(program(f"{body} (call $put (i32.const 4))"), b"").output == struct.pack("<I", 0x7FC00000)

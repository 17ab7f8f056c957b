"""A test that shows a secret fails, also when it passes otherwise."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from agentbus.security import KeyPair
from tests.secrets_shown import secrets_in

HERE = Path(__file__).parents[2]
PRINTING = """
import os, sys

def test_on_standard_output():
    print({seed!r})

def test_as_an_error():
    print({seed!r}, file=sys.stderr)

def test_by_a_child():
    os.system('echo ' + {seed!r})

def test_a_public_key():
    print({public!r})
"""


@pytest.mark.slow
def test_a_test_that_shows_a_seed_fails_and_one_that_shows_a_public_key_passes(tmp_path: Path) -> None:
    pair, test = KeyPair.create(), tmp_path / "test_printing.py"
    test.write_text(PRINTING.format(seed=pair.reveal_seed(), public=pair.public))
    plugins = ("-p", "tests.secrets_shown", "-p", "no:cacheprovider", "-p", "no:randomly")
    words = ("-m", "pytest", *plugins, "-rA", "--rootdir", tmp_path, test)
    done = subprocess.run([sys.executable, *words], cwd=HERE, capture_output=True, text=True, timeout=120, check=False)
    failed = set(re.findall(r"^ERROR .*?::test_(\w+)", done.stdout, re.MULTILINE))
    assert failed == {"on_standard_output", "as_an_error", "by_a_child"}, done.stdout
    assert "4 passed, 3 errors" in done.stdout
    assert done.stdout.count("shows the seed of a key in what it printed or logged") >= 3


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("nats://user:swordfish@127.0.0.1:4222", ["a password in a URL"]),
        ("nats://user:***@127.0.0.1:4222", []),
        ("nats://127.0.0.1:4222", []),
        ("-----BEGIN EC PRIVATE KEY-----", ["a private key"]),
        ("-----BEGIN CERTIFICATE-----", []),
    ],
)
def test_what_is_a_secret(text: str, what: list[str]) -> None:
    assert secrets_in(text) == what

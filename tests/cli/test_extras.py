"""Commands that need a package of an extra: where it is not installed, they name what brings it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.commands import finish, start

WITHOUT = "import sys; sys.modules[{!r}] = None; from agentbus.cli import main; sys.exit(main(sys.argv[1:]))"
URL = ("--url", "memory://")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("package", "words", "extra"),
    [
        ("nkeys", ("identity", "new", "me"), "security"),
        ("nkeys", ("approve", "ls", *URL), "security"),
        ("nkeys", ("vote", "ls", "--charter", "city.toml", *URL), "security"),
        ("nkeys", ("realm", "init", "plant"), "security"),
        ("cryptography", ("realm", "init", "plant"), "security"),
        ("nacl", ("server", "--secure", "--data", "server"), "security"),
        ("nacl", ("ps", "--identity", "me", *URL), "security"),
        ("pydantic", ("run", "agentbus.conversations:Model", *URL), "models"),
        ("pydantic", ("budget", "ls", *URL), "models"),
        ("numpy", ("run", "agentbus.learning:Learner", *URL), "learning"),
        ("hdrh", ("load", "thermostat", "TargetRequest"), "load"),
        ("nkeys", ("run", "agentbus.security.approvals:Approvals", *URL), "security"),
    ],
    ids=lambda value: " ".join(value[:2]) if isinstance(value, tuple) else None,
)
async def test_a_missing_package_is_told_with_the_extra_that_brings_it(
    tmp_path: Path, package: str, words: tuple[str, ...], extra: str
) -> None:
    ended = await finish(await start("-c", WITHOUT.format(package), *words, cwd=tmp_path))
    assert (ended.status, ended.out, ended.err.count("\n")) == (1, "", 1), ended.err
    assert f'pip install "agentbus-network[{extra}]"' in ended.err

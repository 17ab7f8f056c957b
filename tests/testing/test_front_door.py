"""`agentbus.testing`: all its names are there, and importing it needs no extra."""

from __future__ import annotations

import subprocess
import sys

import pytest

import agentbus.testing


@pytest.mark.slow
def test_every_name_is_there() -> None:
    for name in agentbus.testing.__all__:
        assert getattr(agentbus.testing, name)
        assert name in dir(agentbus.testing)
    with pytest.raises(AttributeError, match="Simulator"):
        _ = agentbus.testing.Simulator  # type: ignore[attr-defined]


@pytest.mark.slow
def test_importing_it_needs_no_security_extra() -> None:
    program = "import sys, agentbus.testing; print([m for m in sys.modules if m in ('cryptography', 'nacl')])"
    run = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True, timeout=120)
    assert run.stdout.strip() == "[]"

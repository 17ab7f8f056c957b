"""Ways in which released programs reach a module. Each test starts a new interpreter, because import order matters."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False, timeout=120)


def test_a_released_module_is_an_attribute_of_its_package():
    result = python(
        "-c",
        """
import agentbus.learning, agentbus.market.escrow, agentbus.testing

assert agentbus.learning.rules is agentbus.learning._aggregation_rules
assert agentbus.runtime.node.Node is agentbus.Node
assert agentbus.bidding.contracts is agentbus.bidding._awarded_jobs
assert agentbus.observability.logs is agentbus.observability._log_setup
assert agentbus.testing.virtual_time is agentbus.testing._virtual_time
assert callable(agentbus.market.escrow.audit)
for package in agentbus.learning, agentbus.bidding, agentbus.testing:
    assert not hasattr(package, "nowhere")
""",
    )
    assert result.returncode == 0, result.stderr


def test_python_runs_the_guardian_by_its_first_path():
    result = python("-m", "agentbus.transports.server_guardian", "folder", "no-descriptor")
    assert "no-descriptor" in result.stderr, "The program reads its arguments."

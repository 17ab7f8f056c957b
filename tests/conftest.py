"""What all tests share: how they are run, and the wires they run on."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest
import structlog
from hypothesis import HealthCheck, settings

pytest_plugins = [
    "tests.default_ports",
    "tests.folder_times",
    "tests.full_collections",
    "tests.lag",
    "tests.secrets_shown",
    "tests.selection",
]

# Property tests draw the same examples in each run, and take the time that a busy machine needs. With
# `--hypothesis-profile=default` they draw others. `make release-check` also runs the profile `thorough`.
settings.register_profile("thorough", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("steady", settings.get_profile("thorough"), max_examples=30)
settings.load_profile("steady")

# The workers already use all cores, so thread pools of numerical libraries would only spin and delay other tests.
# Workers and the programs that tests start inherit these variables.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
os.environ.setdefault("OMP_NUM_THREADS", "1")
# No test cuts the power, so the servers need not wait for the disk. See the fixture `default_sync`.
os.environ.setdefault("AGENTBUS_SYNC_INTERVAL", "2m")


@pytest.fixture
def default_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the test's servers sync each write, as they do for users."""
    monkeypatch.delenv("AGENTBUS_SYNC_INTERVAL")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use more workers than CPU cores, because tests often wait. The slow tests wait the most."""
    return (os.cpu_count() or 1) + (1 if config.getoption("markexpr") == "not slow" else 2)


@pytest.fixture(autouse=True)
def logs_as_they_were() -> Iterator[None]:
    """What a command sets up for its logs ends with its test: another one may look at what is logged."""
    yield
    structlog.reset_defaults()


@pytest.fixture(scope="session", autouse=True)
def no_warning_about_the_own_disk() -> Iterator[None]:
    """The result of a test must not depend on how full this computer's disk is."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agentbus.runtime._store_reporter.low_space_warning", lambda _: "")
        yield


@pytest.fixture(params=["memory"])
def url(request: pytest.FixtureRequest) -> str:
    """Where a test's nodes meet. A memory broker belongs to the test's event loop, so each test has its own."""
    return f"{request.param}://hall"

import pytest

from agentbus.data import _ask


@pytest.fixture(autouse=True)
def _private_home_and_short_waits(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    monkeypatch.setattr(_ask, "LISTEN_S", 0.01)  # The tests of this wait restore it.

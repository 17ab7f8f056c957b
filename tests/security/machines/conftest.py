import pytest

from harness.machine_fleet import Fleet


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    return tmp_path / "home"


@pytest.fixture
async def fleet(tmp_path):
    """One running machine."""
    async with Fleet(tmp_path) as fleet:
        await fleet.start()
        yield fleet

"""``agentbus doctor`` finds an enroller without disturbing it."""

import pytest
from structlog.testing import capture_logs

from tests.cli.commands import agentbus


@pytest.mark.slow
async def test_doctor_causes_no_warning_in_an_enroller(world):
    async with world.enroller():
        with capture_logs() as logs:
            ended = await agentbus("doctor", str(world.realm.folder), "--timeout", "10")
    assert ended.status == 0
    assert [each for each in logs if each["log_level"] in ("warning", "error")] == []

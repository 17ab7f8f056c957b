"""The load generator can be imported on Windows, which is imitated by hiding what its Python lacks."""

import pytest

from tests.concurrency.test_other_systems import run_without_unix


@pytest.mark.slow
def test_the_samplers_are_imported_without_the_functions_of_unix():
    assert run_without_unix("import agentbus.load._cpu_and_lag_samplers") == (0, "")

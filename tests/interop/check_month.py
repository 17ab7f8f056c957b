"""Every event of `bench.endurance.month` at the smallest scale. It needs root, iproute2 and nftables."""

import pytest

from bench.endurance.month import records
from bench.endurance.month.__main__ import parse
from bench.endurance.month.operations import Operator
from bench.endurance.month.schedule import Month
from bench.machines.hosts import Machines
from bench.partitions.network import Network


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.timeout(3600)
def test_quick_month_passes_every_audit(tmp_path):
    plan, old_version = parse(["--quick"])
    (tmp_path / records.FILE).touch()
    with Network() as network:
        month = Month(Operator(Machines(network, tmp_path)), tmp_path, plan)
        month.run(old_version)
    assert [figure for figure in month.figures if not figure.met] == []
    events = {figure.name.partition(":")[0] for figure in month.figures}
    assert events >= {"scaling", "restart-a", "restart-b", "restart-c", "bank"}
    early, late = (each.sizes["entity-orders, MiB"] for each in month.measurements)
    assert 0 < early.value < late.value < late.limit

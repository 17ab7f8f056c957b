"""The conformance kit, which tests any `Transport` against the guarantees of `agentbus.transport`.

A third-party transport can run the same checks as the NATS and in-memory transports::

    @pytest.mark.parametrize("check", CHECKS, ids=str)
    async def test_conformance(check: Check) -> None:
        await check.run(my_factory)

``await check_transport(my_factory)`` runs all checks at once. A violated guarantee raises an `AssertionError` that
names it. Each check uses its own subjects and streams, so checks can share a broker, and every wait has a deadline. The
streams, of at most 1 MiB each, are not deleted, so use a broker that is meant for tests.

This module also contains the checks of live messages and consumers during a broker outage.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..transports._interface import TransportFactory
from ._conformance_fixtures import BrokerControl, Check, Ground
from ._conformance_jobs import JOBS
from ._conformance_live import LIVE
from ._conformance_outage import OUTAGE
from ._conformance_storage import STORAGE, STORAGE_OUTAGE
from ._conformance_streams import STREAMS

__all__ = ["CHECKS", "OUTAGE_CHECKS", "BrokerControl", "Check", "Ground", "check_transport"]

CHECKS: Sequence[Check] = (*LIVE, *STREAMS, *JOBS, *STORAGE)
"""The checks that need only a factory."""

OUTAGE_CHECKS: Sequence[Check] = (*OUTAGE, *STORAGE_OUTAGE)
"""The checks that also need a broker that the kit may stop and start."""


async def check_transport(
    factory: TransportFactory,
    *,
    broker: BrokerControl | None = None,
    checks: Sequence[Check] | None = None,
    patience_s: float = 5.0,
) -> None:
    """Run conformance checks, one after another, on connections from `factory`.

    Args:
        factory: Returns a new connected transport to the same broker. The kit closes each transport.
        broker: Stops and starts that broker. If it is given, `OUTAGE_CHECKS` run too.
        checks: The checks to run. The default is `CHECKS`, plus `OUTAGE_CHECKS` if `broker` is given.
        patience_s: Seconds to wait for each expected event.

    Raises:
        AssertionError: A guarantee is violated. The message names the check and the guarantee, and says what happened.
    """
    if checks is None:
        checks = CHECKS if broker is None else (*CHECKS, *OUTAGE_CHECKS)
    for check in checks:
        await check.run(factory, patience_s=patience_s, broker=broker)

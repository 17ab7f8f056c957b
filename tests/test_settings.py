"""Every settings class checks its numeric fields against the limits in their annotations."""

from __future__ import annotations

import time
from dataclasses import dataclass, fields, replace
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from math import inf, nan
from typing import Any

import numpy as np
import pytest

from agentbus import Supervision
from agentbus._support._storage_defaults import is_default
from agentbus._support._validation import numeric_settings, setting_rule
from agentbus.blackboard import BlackboardConfig
from agentbus.errors import ConfigurationError
from agentbus.limits import Rate
from agentbus.storage.leases import LeaseConfig
from agentbus.transports._stream_specs import StreamLimits
from docs._reference.settings_classes import defined_classes, is_settings_class, settings_classes

EXAMPLES: dict[str, dict[str, Any]] = {
    "Absolute": {"width": 1.0},
    "LeaseConfig": {"ttl_s": 60.0},
    "Parameter": {"weight": 1.0, "lifetime_s": 10.0, "cap": 5.0},
    "Rate": {"per_s": 1.0},
    "Relative": {"error": 0.01},
    "ReputationConfig": {"pretrusted": frozenset({"anna"})},
    "ServerOptions": dict.fromkeys(("max_memory_bytes", "max_store_bytes", "monitor_port", "websocket_port"), 8000),
    "ShardJob": {"name": "job", "shards": 2},
}
"""Values for the fields that have no numeric default."""
NEGATIVE = {
    "EscrowConfig": "replicas max_bytes",
    "MembershipConfig": "answer_within_s agents_bytes outage_settle_s",
    "Parameter": "weight",
    "ScoreConfig": "gossip publish graylist",
    "ShardConfig": "segment_bytes flap_memory_s",
    "ShardJob": "replicas",
    "StreamLimits": "max_bytes max_age_s max_messages duplicate_window_s replicas",
    "WatchConfig": "fanout z warm latency_floor_s error_floor queue_floor max_values",
}
"""The settings that accept a negative number, either because it has a meaning or because a release accepted it."""
NOT_INFINITE = {
    "Absolute": "width",
    "AdmissionConfig": "probation_s",
    "AggregationConfig": "precision spread_rounds repeats",
    "ApprovalsConfig": "wait_s keep_s remembered skew_s",
    "BlackboardConfig": "period_s forget_s max_ahead_s max_value_bytes burst",
    "DetectionConfig": "scores",
    "EscrowConfig": "batch replicas",
    "GroupConfig": "keep_s ask_s tell_s",
    "Healing": "faulty",
    "HealingConfig": "max_share probation_s probation_max_s probation_weight window_s repeat_s limit_s defer_s turn_s "
    "restart_s effect_s pull_s",
    "LeaseConfig": "renew_s stale_s ttl_s",
    "LinkFaults": "loss duplicate reorder",
    "MembershipConfig": "timeout_s indirect fanout nack_share packet_bytes agents_bytes",
    "Parameter": "weight lifetime_s cap free power",
    "Rate": "per_s",
    "Relative": "error",
    "RenewalConfig": "at jitter valid_s",
    "ReputationConfig": "alpha tolerance",
    "ScoreConfig": "decay_interval_s decay_to_zero gossip publish graylist",
    "ServerOptions": "max_payload max_memory_bytes max_store_bytes monitor_port log_bytes websocket_port",
    "ShardConfig": "checked probation_weight max_checks",
    "ShardJob": "shards replicas",
    "StorageFaults": "late_write undecided stale_read",
    "StreamLimits": "replicas",
    "VerdictConfig": "faulty max_false author_cases",
    "WatchConfig": "report_s monitors alpha",
}
"""The settings that refuse infinity while the other fields keep their values. All others must keep accepting it."""


def accepts(example: Any, name: str, value: object) -> bool:
    try:
        replace(example, **{name: value})
    except ConfigurationError:
        return False
    return True


@pytest.mark.parametrize("kind", settings_classes(), ids=lambda kind: kind.__name__)
def test_settings_given_nan_infinity_a_negative_number_a_whole_float_and_a_string(kind: Any) -> None:
    example = kind(**EXAMPLES.get(kind.__name__, {}))
    values = {name: getattr(example, name) for name, _ in numeric_settings(kind)}
    assert values.keys() == {each.name for each in fields(kind) if is_number(getattr(example, each.name))}
    for name, value in values.items():
        assert setting_rule(kind, name).convert(kind.__name__, name, value) is value, "the default must be allowed"
        with pytest.raises(ConfigurationError, match=f"{kind.__name__}: {name}=nan is not a number. Use a"):
            replace(example, **{name: nan})
        with pytest.raises(ConfigurationError, match=f"{name}='{value}' is not a number. Use a") as refused:
            replace(example, **{name: str(value)})
        assert isinstance(refused.value, TypeError)
        for same in (float(value), np.float64(value), np.array(value), Decimal(value)):
            converted = getattr(replace(example, **{name: same}), name)
            assert converted == value
            assert type(converted) is (int if isinstance(value, int) else float)
    negative = {name for name, value in values.items() if accepts(example, name, value if value < 0 else -1)}
    assert negative == set(NEGATIVE.get(kind.__name__, "").split())
    finite = {name for name in values if not accepts(example, name, inf)}
    assert finite == set(NOT_INFINITE.get(kind.__name__, "").split())


def is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


@pytest.mark.slow
def test_settings_classes_include_every_config() -> None:
    configs = defined_classes(r"\w+Config")
    assert BlackboardConfig in configs
    assert [kind for kind in configs if not is_settings_class(kind)] == []


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"burst": 0}, "burst=0 is too small. Use a whole number, at least 1."),
        ({"burst": inf}, "burst=inf is not finite. Use a whole number, at least 1."),
        ({"fanout": 2.5}, "fanout=2.5 is not a whole number. Use a whole number or infinity, at least 1."),
        ({"period_s": 0.0}, "period_s=0.0 is too small. Use a finite number, above 0."),
        (
            {"period_s": timedelta(seconds=1)},
            "period_s=datetime.timedelta(seconds=1) is not a number. "
            "Use a finite number, above 0, such as the result of its .total_seconds().",
        ),
    ],
)
def test_settings_errors_name_the_cause_and_the_remedy(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigurationError) as refused:
        BlackboardConfig(**changes)
    assert str(refused.value) == f"BlackboardConfig: {message}"


def test_settings_that_are_thresholds_keep_a_fraction() -> None:
    fraction: Any = 2.5
    assert Rate(per_s=1, burst=fraction).burst == 2.5


def test_settings_convert_rational_numbers() -> None:
    third: Any = Fraction(1, 3)
    assert BlackboardConfig(period_s=third, fanout=6 * third) == BlackboardConfig(period_s=1 / 3, fanout=2)


def test_settings_that_are_durations_refuse_a_timestamp() -> None:
    with pytest.raises(ConfigurationError, match="is a timestamp"):
        Supervision(within_s=time.time())


def test_settings_keep_none_where_a_release_accepted_it() -> None:
    none: Any = None
    assert LeaseConfig(gap_s=none) == LeaseConfig()
    assert StreamLimits(max_messages=none).max_messages is None


def test_stream_limits_keep_the_marks_of_their_defaults() -> None:
    limits = StreamLimits(max_messages=StreamLimits().max_bytes, max_age_s=StreamLimits().duplicate_window_s)
    assert is_default(limits.max_messages)
    assert is_default(limits.max_age_s)


def test_settings_subclass_is_checked_only_in_the_inherited_fields() -> None:
    @dataclass(frozen=True, kw_only=True)
    class Mine(BlackboardConfig):
        fanout: int = 0
        own: float = nan

    assert Mine(fanout=3).fanout == 3
    with pytest.raises(ConfigurationError, match="Mine: fanout=0 is too small"):
        Mine()

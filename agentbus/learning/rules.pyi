# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._aggregation_rules import *  # noqa: F403
from ._aggregation_rules import AggregationRule as AggregationRule

Rule = AggregationRule

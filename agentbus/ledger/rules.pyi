# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._recording_rules import *  # noqa: F403

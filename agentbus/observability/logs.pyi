# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._log_setup import *  # noqa: F403

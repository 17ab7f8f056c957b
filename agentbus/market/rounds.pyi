# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._bundle_simulation import *  # noqa: F403

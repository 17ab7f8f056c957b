# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._nkeys import *  # noqa: F403

# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._keys import *  # noqa: F403

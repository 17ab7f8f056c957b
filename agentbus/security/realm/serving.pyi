# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._server_process import *  # noqa: F403

# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._scripted_server import *  # noqa: F403

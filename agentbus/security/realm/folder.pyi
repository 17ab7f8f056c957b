# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._creation import create as create
from ._operator_folder import *  # noqa: F403

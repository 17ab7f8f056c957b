# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._agreement_codec import *  # noqa: F403

# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._contracts import *  # noqa: F403
from ._contracts import ActiveContract as ActiveContract

Engagement = ActiveContract

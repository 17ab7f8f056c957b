# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._awarded_jobs import *  # noqa: F403
from ._awarded_jobs import ActiveContract as ActiveContract

Engagement = ActiveContract

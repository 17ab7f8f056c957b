# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._job_results import *  # noqa: F403

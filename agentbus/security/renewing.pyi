# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._enrolment_renewal import *  # noqa: F403

# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._enrolment_renewal import *  # noqa: F403
from ._enrolment_renewal import CredentialsHolder as CredentialsHolder
from ._enrolment_renewal import NewcomerEvidence as NewcomerEvidence

Holder = CredentialsHolder

Showing = NewcomerEvidence

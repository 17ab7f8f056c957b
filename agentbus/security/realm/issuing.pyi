# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._identity_issuer import *  # noqa: F403
from ._identity_issuer import IssuedCredentials as IssuedCredentials

Issued = IssuedCredentials

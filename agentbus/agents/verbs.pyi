# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._requests import *  # noqa: F403
from ._requests import RequestMixin as RequestMixin

Asking = RequestMixin

# A released path, for type checkers. At run time, agentbus._moved serves it.
from ._request_and_gather import *  # noqa: F403
from ._request_and_gather import RequestMixin as RequestMixin

Asking = RequestMixin

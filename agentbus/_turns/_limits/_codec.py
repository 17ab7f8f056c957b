"""The messages and the record of a limit."""

from ...wire.v1.limits_pb2 import LimitGrants, LimitRecord, LimitReport, PermitRequest
from ...wire.v1.turns_pb2 import LimitPlace

__all__ = ["LimitGrants", "LimitPlace", "LimitRecord", "LimitReport", "PermitRequest"]

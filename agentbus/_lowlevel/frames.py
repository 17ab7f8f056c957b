"""Frames and their causes, for capabilities that record messages, charge for them or store large messages."""

from __future__ import annotations

from ..bidding._decision_history import DecisionRecord
from ..declared._descriptor_compatibility import fields_by_json_name
from ..messaging._encoding._budget_references import Payment, PaymentFactory
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import FAILURE_TYPE, LARGE_TYPE, Cause, Frame, LargeMessage, as_error
from ..messaging._pipeline._record_gate import RecordGate
from ..messaging._requests._request_call import ON_WAIT, RequestCall
from ..messaging._requests._resending_call import refuses_id
from ..messaging._sites._site_streams import ContentPending
from ._envelopes import ENVELOPES, enclosed, type_in_subject
from ._speakers import UserSpeaker

__all__ = [
    "fields_by_json_name",
    "refuses_id",
    "ENVELOPES",
    "FAILURE_TYPE",
    "LARGE_TYPE",
    "ON_WAIT",
    "Cause",
    "ContentPending",
    "DecisionRecord",
    "Frame",
    "Inbound",
    "LargeMessage",
    "Payment",
    "PaymentFactory",
    "RecordGate",
    "RequestCall",
    "UserSpeaker",
    "as_error",
    "enclosed",
    "type_in_subject",
]

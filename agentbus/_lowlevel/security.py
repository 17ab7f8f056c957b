"""The interface for capabilities in a realm with identities. Importing this module requires the ``security`` extra."""

from __future__ import annotations

from ..security.approvals._own_desk import ApproverDecision, OwnApprovalDesk

__all__ = ["ApproverDecision", "OwnApprovalDesk"]

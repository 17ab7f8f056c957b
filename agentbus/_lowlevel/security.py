"""What capabilities need from a realm with identities. Importing this module needs the extra ``security``."""

from __future__ import annotations

from ..security.approvals._own_desk import OwnApprovalDesk

__all__ = ["OwnApprovalDesk"]

"""A *voter set* is a numbered list of a realm's enrolled identities, signed by the enroller. Nodes use the newest set
to count votes, for example on whether an agent is faulty. An identity's entry in a set is called its *seat*, and
carries at most one vote. An identity's *sponsor* is the member that signed the first voucher in its application.
"""

from __future__ import annotations

from ._codec import signed_epoch_set, verified_epoch_set
from ._model import EpochSet, Member, Seat
from ._voter_register import Register
from ._voter_set_chain import Electorate, Fork

__all__ = ["Electorate", "EpochSet", "Fork", "Member", "Register", "Seat", "signed_epoch_set", "verified_epoch_set"]

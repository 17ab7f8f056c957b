"""Voter sets: numbered lists of the enrolled identities, signed by the enroller. Each identity has one vote at most."""

from __future__ import annotations

from ._codec import signed_epoch_set, verified_epoch_set
from ._model import EpochSet, Member, Seat
from ._voter_register import Register
from ._voter_set_chain import Electorate, Fork

__all__ = ["Electorate", "EpochSet", "Fork", "Member", "Register", "Seat", "signed_epoch_set", "verified_epoch_set"]

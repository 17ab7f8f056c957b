"""Bidding for jobs: award rules, the contract net protocol and the buyer. The bidder is in `agentbus.runtime`.

Where to look:

* When does a waiting job move? `_rebalancing` and `_move_planning` decide at the buyer, and `runtime/_jobs/_job_holder`
  returns the job from the winner.
* Which bidders receive a job with `sample=`? `_sampling` decides, and `_sampled_buyer` sends the calls.
* How is a bid computed? See `agents/_bidding_policies` and `_strategies`.
"""

__all__ = []

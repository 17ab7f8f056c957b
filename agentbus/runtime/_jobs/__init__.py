"""The bidder's side of a job. The protocol and the buyer's side are in `bidding`, below the agents that use them.

Why does a worker start no job after it has lost contact with the buyer? `_confirmations` asks the buyer, and
`bidding/_awarding` answers.
"""

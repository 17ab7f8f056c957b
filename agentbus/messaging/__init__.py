"""The connection of one node: frames, typed messages out and in, pending calls, durable streams.

It knows nothing of agents and of bidding. What they keep for each node hangs on `bus.Bus.shared`.
"""

__all__: list[str] = []

"""A node's connection to its realm: frames, typed messages, open requests and durable streams.

Start with `_bus`, which connects the parts, and `_ports/_sending_port`, through which agents send. This package knows
nothing about agents or bidding. Higher layers keep their per-node state in `Bus.shared`.
"""

__all__: list[str] = []

"""A load test that sends to agents on your own server on a schedule, and reports latency, losses and the bottleneck.

Run it with ``python -m bench.load --url nats://... --rate 5000``. `settings` defines the options, `generator` sends the
messages, and `target` contains the receiving agents. `conductor` starts the processes and adds up their results,
`verdict` identifies the bottleneck, and `report` formats the results.

The test sends and measures in the same way as ``agentbus load``, which tests agents that are already running. See
`agentbus.load`.
"""

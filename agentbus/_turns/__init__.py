"""The engine of durable turns. `agentbus.storage.turns` explains the terms, and exports the public names.

`_limits` has the limits that cover all copies of an agent, because a turn that waits for a permit is parked.
"""

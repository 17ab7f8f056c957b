"""Runs the same durable handlers on every kind of agent. `test_differences` lists the intended differences."""

"""The implementation of ``agentbus call``."""

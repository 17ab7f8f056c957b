"""The implementation of ``agentbus run``."""

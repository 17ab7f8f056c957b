"""The implementation of ``agentbus detect``."""

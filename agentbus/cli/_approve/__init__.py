"""The implementation of ``agentbus approve``."""

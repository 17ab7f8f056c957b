"""The implementation of ``agentbus proto``."""

"""The implementation of ``agentbus budget``."""

"""The implementation of ``agentbus server``."""

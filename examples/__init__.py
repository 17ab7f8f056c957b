"""Runnable examples for agentbus. README.md in this folder describes each of them."""

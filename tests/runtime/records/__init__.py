"""Checks where the records of calls are stored, who can read them, and how an operator continues stopped work."""

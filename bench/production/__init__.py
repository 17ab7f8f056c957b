"""Throughput in the recommended configuration. See `__main__`."""

"""Benchmarks of aggregates and incidents on values that change."""

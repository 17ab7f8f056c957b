"""Runs the child processes of a benchmark, measures them and reports the results."""

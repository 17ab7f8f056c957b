"""The harness that benchmarks and tests share: servers, fault injection, child processes, measurements and reports.

This file imports nothing, because the tests of the core use the harness in environments with few packages.
"""

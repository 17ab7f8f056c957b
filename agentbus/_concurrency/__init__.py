"""Owned tasks, retry loops and child processes.

This module imports nothing, because state machines use `_backoff` and must not import asyncio.

Start reading at `_tasks`. A test forbids other uses of `create_task` outside a `TaskGroup`.

What differs on Windows and macOS? `_platform`, `_parent_death` and `_daemon` cover signals and processes, and
`_support/_file_operations` covers files and locks. `_windows_processes` and `_support/_win32` call the Windows API for
them.
"""

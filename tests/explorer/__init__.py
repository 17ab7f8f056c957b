"""Checks the manual's promises under generated calls and faults. CONTRIBUTING.md explains how to use it."""

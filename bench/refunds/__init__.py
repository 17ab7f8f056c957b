"""Checks that a language-model agent pays each approved refund once: ``python -m bench.refunds``."""

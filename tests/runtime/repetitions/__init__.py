"""Checks the rule of docs/guides/idempotency.md for each sender, each receiver and each kind of repetition.

`programs` builds the senders and the receivers, `scenarios` repeats their work, and `test_rule` counts the effects.
tests/released/begun_work.py runs `programs` with the releases 0.4.0 and 0.5.0, so that module may use only what those
releases have.
"""

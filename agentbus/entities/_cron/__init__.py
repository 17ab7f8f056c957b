"""Implements `@cron`, which combines the schedules of entities with submitted turns.

When does a `@cron` method run? `_model` decides, and `_scheduler` submits the turns.
"""

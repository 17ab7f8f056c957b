"""Implements `@cron`, which combines the schedules of entities with submitted turns."""

"""Upgrades and rolls back agents under load, for each row of docs/guides/state-upgrades.md."""

"""The false incidents and the cost of `Alarms(handlers=True)`."""

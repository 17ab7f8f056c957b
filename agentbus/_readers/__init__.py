"""Find how far each reader has read the log, whether or not the reader is running.

A node's stream monitor uses `_survey` for its warnings. The commands and the dashboard use the other modules too.
"""

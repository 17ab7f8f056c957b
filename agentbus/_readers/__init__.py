"""Find how far an entity or a singleton has read the log, whether or not it is running."""

"""Back up the streams of a running realm into one file, and restore them on empty servers."""

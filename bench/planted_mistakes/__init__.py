"""Applications with mistakes that ``explore`` should find."""

"""Sets up a bridge: an adoption that is the only reader of its table, and has no cut-over."""

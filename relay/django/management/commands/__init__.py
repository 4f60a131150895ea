"""One module for each command, as Django expects."""

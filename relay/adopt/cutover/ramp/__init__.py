"""A ramp: a cut-over that raises its share by a plan while the new side is healthy, and otherwise steps back."""

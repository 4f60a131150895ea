"""The soak test: every sink for hours, with a light load and random faults. `make soak HOURS=8` runs it."""

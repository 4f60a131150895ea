"""The resources that a relay shares with the application code in its process: main thread, signals and shutdown."""

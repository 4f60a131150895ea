"""The tables, producers and workers of the job libraries that the relay can adopt."""

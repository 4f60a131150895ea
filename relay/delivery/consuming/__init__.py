"""A broker as a local sink's second source of jobs. Start with `fetcher.py`."""

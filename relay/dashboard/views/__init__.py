"""The pages: each function reads panels, and names its template. Read `overview.py` first."""

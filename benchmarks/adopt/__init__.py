"""What adoption costs the database and the library's own workers. Read `__main__.py` first."""

"""The relay's internal support for Python jobs: consuming them from a broker, checking them, and reporting on them.

Other packages import only `interface.py`. The API for applications is `relay.jobs`, and `sinks.local` runs the jobs.
"""

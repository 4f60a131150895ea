"""A whole cut-over of every library, with faults on the way. Read `test_drill.py` first."""

"""The former place of `sinks.aws.call_planner`."""

from sinks.deprecation import moved

_MOVED = "MAX_ENTRIES CallPlanner"
__getattr__ = moved(__name__, {name: f"sinks.aws.call_planner:{name}" for name in _MOVED.split()})

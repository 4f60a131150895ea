"""The former place of `sinks.envelopes.celery_checks`."""

from sinks.deprecation import moved

_NAMES = ("MAX_DEPTH", "CONTEXT_INTERNALS", "decode", "Eta", "Expiry", "TimeLimit")

__getattr__ = moved(__name__, {name: f"sinks.envelopes.celery_checks:{name}" for name in _NAMES})

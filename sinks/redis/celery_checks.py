"""Deprecated: this module has moved to `sinks.shared.envelopes.celery_checks`."""

from sinks.basics.deprecation import moved

_NAMES = ("MAX_DEPTH", "CONTEXT_INTERNALS", "decode", "Eta", "Expiry", "TimeLimit")

__getattr__ = moved(__name__, {name: f"sinks.shared.envelopes.celery_checks:{name}" for name in _NAMES})

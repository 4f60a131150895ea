"""Deprecated: this module has moved to `sinks.testing`."""

from sinks.basics.deprecation import moved

__getattr__ = moved(__name__, {"FencedSinkContract": "sinks.testing:FencedSinkContract"})

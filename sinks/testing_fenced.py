"""Deprecated: the former place of `sinks.testing`."""

from sinks.basics.deprecation import moved

__getattr__ = moved(__name__, {"FencedSinkContract": "sinks.testing:FencedSinkContract"})

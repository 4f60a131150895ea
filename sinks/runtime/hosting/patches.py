"""Notices the monkey patches of gevent and eventlet, which replace the threads and sockets that a relay runs on."""

import sys
from typing import Final

REMEDY: Final = "apply them only in your web server"
_LIBRARIES: Final = (
    ("gevent", "gevent.monkey", "is_module_patched"),
    ("eventlet", "eventlet.patcher", "is_monkey_patched"),
)
"""Each library, with the module and the function that tell whether it has patched a module."""
_MODULES: Final = ("thread", "threading", "queue", "socket", "select", "time")


def patching_library() -> str | None:
    """Return the name of the library whose patches this process has; None if it has none."""
    for name, module, function in _LIBRARIES:
        is_patched = getattr(sys.modules.get(module), function, None)
        if is_patched and any(map(is_patched, _MODULES)):
            return name
    return None

"""Stand-ins for the functions of `time`, which only chosen modules see.

Changing `time` itself would reach each thread of the test's process: its servers, and what an earlier test has started.
"""

import sys
import time
from types import SimpleNamespace

ENDLESS_S = 800
"""Seconds that outlast a test's time-out in every tier. A call that returns has not waited for so long. Kafka takes a
transaction time-out of at most 900."""


def replace_time(monkeypatch, *modules, **functions):
    """Give these modules other functions of `time`, such as `sleep=...`."""
    stand_in = SimpleNamespace(**vars(time) | functions)
    for module in modules:
        monkeypatch.setattr(module, "time", stand_in)


def replace_clock(monkeypatch, monotonic, *also):
    """Give each imported module of the product, and the modules `also`, another `time.monotonic`."""
    product = [module for name, module in list(sys.modules.items()) if name.startswith(("relay.", "sinks."))]
    users = [module for module in product if hasattr(vars(module).get("time"), "monotonic")]
    replace_time(monkeypatch, *users, *also, monotonic=monotonic)

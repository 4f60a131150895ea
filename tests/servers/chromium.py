"""Headless Chromium: that of this machine, else Debian's."""

from __future__ import annotations

import os
import shutil
from contextlib import contextmanager

from tests.servers.base import downloads
from tests.servers.packages import apt_install

NAMES = ("chromium", "chromium-browser", "google-chrome")


@downloads
def find_chromium() -> str:
    if not any(map(shutil.which, NAMES)):
        apt_install("chromium", "fonts-dejavu-core")
    return next(filter(None, map(shutil.which, NAMES)))


@contextmanager
def chromium():
    """Run it for the length of a `with` block. Playwright's event loop occupies the thread meanwhile.

    Raises:
        ServerUnavailable: it is neither there nor installable.
    """
    from playwright.sync_api import sync_playwright  # The tests of the lowest dependencies run without it.

    program = find_chromium()
    with sync_playwright() as playwright:
        # Chromium refuses its sandbox to root.
        browser = playwright.chromium.launch(executable_path=program, chromium_sandbox=os.geteuid() != 0)
        try:
            yield browser
        finally:
            browser.close()

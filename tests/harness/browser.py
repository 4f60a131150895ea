"""The dashboard in a real browser, operated by keyboard."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from tests.harness.dashboard import PASSWORD, Served
from tests.servers.chromium import chromium

PATIENCE_MS = 120_000
FOCUS = """element => [element === document.activeElement ? getComputedStyle(element).outlineStyle : null,
                       element.compareDocumentPosition(document.activeElement) === Node.DOCUMENT_POSITION_FOLLOWING]"""
NO_REFRESH = 'document.addEventListener("htmx:confirm", e => e.target.id === "main" && e.preventDefault())'
PHONE, DESK = {"width": 375, "height": 700}, {"width": 1280, "height": 800}


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    expect.set_options(timeout=PATIENCE_MS)
    with chromium() as running:
        yield running


@contextmanager
def tab(browser: Browser, served: Served, start: str = "/", **options: Any) -> Iterator[Page]:
    """At the sign-in page. Whatever the console reports, such as a violation of the content policy, is a failure."""
    with browser.new_context(base_url=served.base, viewport=DESK, **options) as context:  # type: ignore[arg-type]
        page = context.new_page()
        page.set_default_timeout(PATIENCE_MS)
        errors: list[str] = []
        page.on("console", lambda line: errors.append(line.text) if line.type == "error" else None)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(start)
        yield page
        # The page for a missing message has the status 404, and one test has a proxy answer 502.
        assert [error for error in errors if not re.search("404|502", error)] == []


def tab_to(page: Page, target: Locator) -> None:
    """Press Tab until it has the focus, which must be visible."""
    for _ in range(40):
        # Look the element up each time, because a refresh replaces it.
        outline, is_behind = target.first.evaluate(FOCUS)
        if outline is not None:
            assert outline == "solid"
            return
        page.keyboard.press("Shift+Tab" if is_behind else "Tab")
    raise AssertionError(f"Tab does not reach {target}")


def enter(page: Page, target: Locator, text: str = "") -> None:
    """Go there by keyboard, type, and press Enter, which leads to another page."""
    tab_to(page, target)
    page.keyboard.type(text)
    with page.expect_navigation():
        page.keyboard.press("Enter")


def sign_in(page: Page) -> None:
    tab_to(page, page.get_by_label("Name"))
    page.keyboard.type("olga")
    enter(page, page.get_by_label("Password"), PASSWORD)

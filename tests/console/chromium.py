"""The system's Chromium, driven by Playwright."""

import shutil

from harness import TIMEOUT_S
from playwright.sync_api import expect, sync_playwright

expect.set_options(timeout=TIMEOUT_S * 1000)


def launch(cleanup):
    playwright = sync_playwright().start()
    cleanup(playwright.stop)
    browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
    cleanup(browser.close)
    return browser


def signed_in(context, node):
    """A page that has followed a link of `troupe console`."""
    context.set_default_timeout(TIMEOUT_S * 1000)
    page = context.new_page()
    page.goto(node.link(), wait_until="commit")
    page.wait_for_url(node.origin + "/console")
    return page

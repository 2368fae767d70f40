"""Uses examples/notes in Chromium: two devices, of which one goes offline, a second tab, limits, and a sign-out.

    notes.py FOLDER [SCREENSHOTS]    the example with its package installed, and a folder for pictures

The environment names a bucket as `troupe dev` prints it, and `troupe` is on the path.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

expect.set_options(timeout=60_000)

KEEP_CREDENTIALS = """async () => {
  const headers = { authorization: `Bearer ${location.hash.slice(1)}` }
  const { prefix, ...options } = await (await fetch('/session', { method: 'POST', headers })).json()
  window.kept = new (await import('/troupe-k2v.js')).Bucket(options).partition(`${prefix}notes`)
}"""


def card(page: Page, index: int) -> Locator:
    return page.locator("article").nth(index)


def write(page: Page, title: str, text: str) -> None:
    page.get_by_role("button", name="New note").click()
    page.keyboard.type(title)
    card(page, 0).get_by_label("Text").fill(text)


def device(browser: Browser, url: str, errors: list, **options) -> Page:
    page = browser.new_context(**options).new_page()
    page.on("pageerror", errors.append)
    page.goto(url)
    expect(page.get_by_role("status")).to_have_text("Saved")
    return page


def use(browser: Browser, url: str, screenshots: str | None) -> None:
    errors = []
    laptop = device(browser, url, errors, viewport={"width": 1200, "height": 620})
    write(laptop, "Old idea", "Delete me")
    write(laptop, "Lisbon in May", "Train on the 12th, 9:40\nAsk Rui about the flat\nTiles museum")
    write(laptop, "Groceries", "Milk\nBread\nApples")
    phone = device(browser, laptop.url, errors, viewport={"width": 360, "height": 720}, color_scheme="dark")
    expect(card(phone, 0).get_by_label("Text")).to_have_value("Milk\nBread\nApples")
    expect(phone.locator("article")).to_have_count(3)

    # The phone edits without a connection, and its page is loaded again meanwhile.
    phone.evaluate("navigator.serviceWorker.ready")
    phone.context.set_offline(True)
    card(phone, 0).get_by_label("Text").fill("Milk\nBread\nApples\nCoffee")
    expect(phone.get_by_role("status")).to_have_text("Offline, 1 note to send")
    phone.reload()
    expect(phone.get_by_role("status")).to_have_text("Offline, 1 note to send")
    card(laptop, 0).get_by_label("Text").fill("Oat milk\nBread\nApples")
    card(laptop, 2).get_by_role("button", name="Delete").click()
    write(laptop, "Reading", "Dynamo, 2007\nPaxos Made Simple\nDotted version vectors")
    expect(laptop.get_by_role("status")).to_have_text("Saved")
    expect(card(phone, 0).get_by_label("Text")).to_have_value("Milk\nBread\nApples\nCoffee")
    if screenshots:
        phone.screenshot(path=f"{screenshots}/phone.png")

    phone.context.set_offline(False)
    for page in (phone, laptop):
        expect(card(page, 1).get_by_label("Text")).to_have_value("Oat milk\nBread\nApples\nCoffee")
        expect(page.locator("article")).to_have_count(3)
        expect(page.get_by_role("status")).to_have_text("Saved")
    if screenshots:
        laptop.screenshot(path=f"{screenshots}/laptop.png")

    tab = laptop.context.new_page()
    tab.goto(url)
    card(tab, 0).get_by_label("Title").fill("Papers")
    for page in (laptop, phone):
        expect(card(page, 0).get_by_label("Title")).to_have_value("Papers")

    stranger = device(browser, url, errors)
    expect(stranger.get_by_text("No notes yet")).to_be_visible()
    trespass = """async ([mine, theirs]) => {
      const session = async (hash) => (await fetch('/session', { headers: { authorization: `Bearer ${hash}` } })).json()
      const { prefix, ...options } = await session(mine)
      const kv = new (await import('/troupe-k2v.js')).Bucket(options)
      return kv.partition(`${(await session(theirs)).prefix}notes`).get('any').catch((error) => error.name)
    }"""
    assert stranger.evaluate(trespass, [page.url.split("#")[1] for page in (stranger, laptop)]) == "Denied"
    exceed_the_limits(stranger)
    sign_out_everywhere(laptop, phone)
    assert not errors, errors


def watch_after_a_batch():
    """A predicate that is true for the answer to the first watch after a stored batch."""
    batches = []

    def is_it(response) -> bool:
        if response.request.method != "POST" or not response.ok:
            return False
        if "tokens=" in response.url:
            batches.append(response)
        return bool(batches) and "watch=" in response.url

    return is_it


def exceed_the_limits(page: Page) -> None:
    status = page.get_by_role("status")
    write(page, "Novel", "word " * 42_000)
    expect(status).to_contain_text("Your notebook is full")
    expect(status).to_have_attribute("title", re.compile(r"QuotaExceeded.*\[request \S+\]"))
    # The copy opens a new watch after each batch. That must catch up before the debt below stops it.
    with page.expect_response(watch_after_a_batch()):
        card(page, 0).get_by_label("Text").fill("A short story")
    expect(status).to_have_text("Saved")

    # One request uses up the bytes of minutes. Only small requests pass that debt.
    page.evaluate(KEEP_CREDENTIALS)
    page.evaluate("kept.set('flood', 'v'.repeat(6e6)).catch(() => {})")
    card(page, 0).get_by_label("Text").fill("A poem " * 1000)
    expect(status).to_contain_text("Slowed down")


def sign_out_everywhere(laptop: Page, phone: Page) -> None:
    phone.evaluate(KEEP_CREDENTIALS)
    laptop.get_by_role("button", name="Sign out everywhere").click()
    expect(phone.get_by_role("status")).to_contain_text("Signed out")
    expect(card(phone, 0)).to_be_hidden()
    assert phone.evaluate("kept.get('any').catch((error) => error.code)") == "RevokedToken"
    take_over = """async (old) => {
      const headers = { authorization: `Bearer ${old}.${crypto.randomUUID()}`, 'x-sign-out': `Bearer ${old}` }
      return (await fetch('/session', { method: 'POST', headers })).status
    }"""
    assert phone.evaluate(take_over, phone.url.split("#")[1]) == 401
    card(laptop, 0).get_by_label("Title").fill("Mine alone")
    phone.goto(laptop.url)
    expect(card(phone, 0).get_by_label("Title")).to_have_value("Mine alone")


def main(folder: str, screenshots: str | None = None) -> None:
    environment = {**os.environ, "PORT": "0"}
    with subprocess.Popen(
        ["node", "server.js"], cwd=folder, env=environment, stdout=subprocess.PIPE, text=True
    ) as server:
        try:
            url = server.stdout.readline().strip()
            with tempfile.NamedTemporaryFile("w") as rules:
                rules.write(Path(folder, "cors.json").read_text().replace("http://localhost:8080", url))
                rules.flush()
                subprocess.run(["troupe", "bucket", "cors", os.environ["K2V_BUCKET"], "--set", rules.name], check=True)
            with sync_playwright() as playwright:
                use(playwright.chromium.launch(executable_path=shutil.which("chromium")), url, screenshots)
        finally:
            server.terminate()
    print("the notes example works")


if __name__ == "__main__":
    main(*sys.argv[1:])

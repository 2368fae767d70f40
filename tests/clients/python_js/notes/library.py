"""Scenarios for search, moves and encrypted notebooks. They use the third account, which shares nothing."""

import base64
import json
import re
from pathlib import Path

from playwright.sync_api import Locator, Page, expect

from .scenarios import (
    KEEP_CREDENTIALS,
    READ,
    Devices,
    card,
    cards,
    confirm,
    delete,
    menu,
    notebooks,
    status,
    submit,
    text,
    write,
)

DUMP = """async (prefix) => {
  const found = []
  for await (const { partitionKey } of kept.partitions({ prefix })) {
    for await (const { sortKey, values } of kept.partition(partitionKey).items()) {
      found.push(...values.map((value) => `${partitionKey} ${sortKey} ${new TextDecoder().decode(value)}`))
    }
  }
  return found
}"""
# The page of release 0.1.0 had a local copy for each notebook, and stored plain Yjs updates.
EDIT_IN_AN_EARLIER_COPY = """async () => {
  const { Bucket, LocalCopy, Y } = await import('/libraries.js')
  const kv = new Bucket({ bucket: 'notes', endpoints: location.origin, credentials: () => new Promise(() => {}) })
  const copy = await LocalCopy.open(kv.partition('notebooks/an/Notes/notes'), { user: 'an' })
  const doc = new Y.Doc()
  doc.getText('body').insert(0, 'Never sent')
  await copy.set('9999999999999-earlier', Y.encodeStateAsUpdate(doc))
  copy.close()
}"""


def use(devices: Devices, pictures: Path | None) -> None:
    laptop = devices.open("an", viewport={"width": 1000, "height": 620})
    phone = devices.open("an", viewport={"width": 360, "height": 720}, color_scheme="dark")

    def photograph(name: str) -> None:
        for kind, page in (("laptop", laptop), ("phone", phone)) if pictures else ():
            page.screenshot(path=pictures / f"{name}-{kind}.png")

    notes_are_found_in_all_notebooks(laptop, phone, photograph)
    a_note_moves_while_offline(laptop, phone)
    a_note_without_yjs_is_edited_by_two_pages(laptop, phone)
    an_encrypted_notebook_opens_only_with_the_code(laptop, phone, photograph)
    an_edit_in_the_copy_of_an_earlier_page_is_sent(laptop, phone)
    a_late_note_outlasts_the_deletion_of_its_notebook(laptop, phone)
    for page in (laptop, phone):
        page.context.close()


def matches(page: Page) -> Locator:
    return page.get_by_role("list", name="Matches").get_by_role("listitem")


def search(page: Page, query: str) -> Locator:
    page.get_by_role("searchbox").fill(query)
    return matches(page)


def notes_are_found_in_all_notebooks(laptop: Page, phone: Page, photograph) -> None:
    write(laptop, "Packing", "Sunscreen and hats #trip #kids")
    submit(laptop, "New notebook", "Work")
    expect(notebooks(laptop)).to_have_value("an/Work")
    write(laptop, "Conference", "Book the train for Sunday #Trip")

    expect(phone.get_by_role("group", name="Tags").get_by_role("button")).to_have_text(["#kids", "#trip"])
    expect(notebooks(phone).locator("option")).to_have_text(["Notes", "Work"])
    phone.get_by_role("button", name="#trip").click()
    expect(matches(phone)).to_contain_text(["Conference", "Packing"])
    photograph("search")
    expect(search(phone, "SUN #kids")).to_contain_text(["Packing"])
    expect(matches(phone)).to_have_count(1)

    # An open search follows edits on other devices.
    expect(search(phone, "sun")).to_have_count(2)
    text(laptop, 0).fill("Book the train for Monday #trip")
    expect(matches(phone)).to_have_count(1)
    search(phone, "monday").get_by_role("button", name="Work").click()
    expect(text(phone, 0)).to_be_focused()
    expect(text(phone, 0)).to_have_value("Book the train for Monday #trip")

    write(laptop, "Draft", "#junk")
    expect(phone.get_by_role("button", name="#junk")).to_be_visible()
    delete(laptop, 0)
    expect(phone.get_by_role("button", name="#junk")).to_be_hidden()


def a_note_moves_while_offline(laptop: Page, phone: Page) -> None:
    phone.evaluate("navigator.serviceWorker.ready")
    phone.context.set_offline(True)
    card(phone, 0).get_by_label("Move to").select_option("Notes")
    expect(cards(phone)).to_have_count(0)
    phone.reload()
    expect(search(phone, "monday").get_by_role("button")).to_have_text(["Notes"])
    search(phone, "")

    phone.context.set_offline(False)
    expect(cards(laptop)).to_have_count(0)
    for page in (laptop, phone):
        notebooks(page).select_option("an/Notes")
        expect(cards(page)).to_have_count(2)
        expect(text(page, 0)).to_have_value("Book the train for Monday #trip")


def a_note_without_yjs_is_edited_by_two_pages(laptop: Page, phone: Page) -> None:
    laptop.evaluate(KEEP_CREDENTIALS, {"scope": "notebooks"})
    for partition in ("notebooks/ann/Home/notes", "encrypted/an/titles", "access"):
        assert laptop.evaluate(READ, partition) == "AccessDenied", partition

    note = json.dumps({"title": "From a script", "body": "tea"})
    laptop.evaluate("(note) => kept.partition('notebooks/an/Notes/notes').set('9999999999998-script', note)", note)
    for page in (laptop, phone):
        expect(text(page, 0)).to_have_value("tea")
    phone.context.set_offline(True)
    text(phone, 0).fill("green tea")
    text(laptop, 0).fill("tea and cake")
    phone.context.set_offline(False)
    for page in (laptop, phone):
        expect(text(page, 0)).to_have_value("green tea and cake")


def an_encrypted_notebook_opens_only_with_the_code(laptop: Page, phone: Page, photograph) -> None:
    def enter(code: str) -> None:
        phone.get_by_label("Your code").fill(code)
        phone.get_by_role("button", name="Unlock").click()

    sent = []
    for page in (laptop, phone):
        page.on("request", lambda request: sent.append(f"{request.url} {request.post_data}"))
    menu(laptop).get_by_label("Encrypted", exact=True).check()
    submit(laptop, "New notebook", "Diary")
    laptop.get_by_role("button", name="Create a recovery code").click()
    code = laptop.locator("output").text_content()
    menu(phone).get_by_role("button", name="Recovery code").click()
    photograph("recovery")
    laptop.get_by_label("I have saved the code").check()
    laptop.get_by_role("button", name="Continue").click()
    expect(notebooks(laptop).locator("option:checked")).to_have_text("Diary (encrypted)")
    write(laptop, "Surprise", "A bicycle for Rui #birthday")
    expect(status(laptop)).to_have_text("Saved")

    # A second code cannot replace the first.
    phone.get_by_role("button", name="Create a recovery code").click()
    other_code = phone.locator("output").text_content()
    phone.get_by_label("I have saved the code").check()
    phone.get_by_role("button", name="Continue").click()
    expect(phone.get_by_text("You already have a recovery code")).to_be_visible()
    enter(other_code)
    expect(phone.get_by_text("does not belong to your notebooks")).to_be_visible()
    enter(("A" if code[0] != "A" else "B") + code[1:])
    expect(phone.get_by_text("has a typing error")).to_be_visible()
    enter(code)
    expect(notebooks(phone)).to_contain_text("Diary (encrypted)")
    search(phone, "bicycle").get_by_role("button", name="Diary").click()
    expect(text(phone, 0)).to_have_value("A bicycle for Rui #birthday")
    photograph("encrypted")

    phone.context.set_offline(True)
    phone.reload()
    text(phone, 0).fill("A red bicycle for Rui #birthday")
    phone.context.set_offline(False)
    expect(text(laptop, 0)).to_have_value("A red bicycle for Rui #birthday")

    laptop.evaluate(KEEP_CREDENTIALS, {"scope": "encrypted"})
    stored = laptop.evaluate(DUMP, "encrypted/an/")
    assert len(stored) == 3, "the server has the key ring, a title and a note"
    values = [base64.b64decode(value) for request in sent for value in re.findall(r'"v":"([^"]+)"', request)]
    assert values
    seen_by_server = " ".join([*stored, *sent, *map(repr, values)])
    for secret in ("Diary", "Surprise", "bicycle", code):
        assert secret not in seen_by_server, secret

    confirm(menu(laptop).get_by_text("Delete notebook"))
    for page in (laptop, phone):
        expect(notebooks(page).locator("option")).to_have_text(["Notes", "Work"])


def an_edit_in_the_copy_of_an_earlier_page_is_sent(laptop: Page, phone: Page) -> None:
    phone.evaluate(EDIT_IN_AN_EARLIER_COPY)
    phone.reload()
    expect(text(laptop, 0)).to_have_value("Never sent")


def a_late_note_outlasts_the_deletion_of_its_notebook(laptop: Page, phone: Page) -> None:
    for page in (laptop, phone):
        notebooks(page).select_option("an/Work")
        expect(page.get_by_text("No notes yet")).to_be_visible()
    phone.context.set_offline(True)
    write(phone, "Late", "Still needed")
    confirm(menu(laptop).get_by_text("Delete notebook"))
    expect(notebooks(laptop).locator("option")).to_have_text(["Notes"])

    phone.context.set_offline(False)
    expect(status(phone)).to_contain_text("Deleted")
    expect(text(phone, 0)).to_have_value("Still needed")
    confirm(phone.get_by_role("button", name="Delete what remains"))
    expect(notebooks(phone).locator("option")).to_have_text(["Notes"])

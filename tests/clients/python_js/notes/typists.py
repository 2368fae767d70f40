"""Scenarios in which Ann and Bob concurrently edit the newest note of their shared notebook."""

import base64
import json
import re
from contextlib import contextmanager

from playwright.sync_api import Page, expect

from .scenarios import card, confirm, delete, status, text, toggle_trash, write


def edit_together(ann: Page, bob: Page) -> None:
    write(ann, "Together", "")
    a_resting_caret_stays_with_its_line(ann, bob)
    every_letter_arrives_once(ann, bob)
    a_selection_is_replaced_and_only_that_is_undone(ann, bob)
    an_input_method_is_not_interrupted(ann, bob)
    emoji_and_equal_letters_are_told_apart(ann, bob)
    a_large_note_stays_within_the_rate(ann, bob)
    a_wait_is_explained(ann, bob)
    delete(ann, 0)
    toggle_trash(ann)
    confirm(card(ann, 0).get_by_role("button", name="Delete for good"))
    toggle_trash(ann)
    expect(card(bob, 0).get_by_label("Title")).to_have_value("Groceries")


def both_see(ann: Page, bob: Page, value: str) -> None:
    for page in (ann, bob):
        expect(text(page, 0)).to_have_value(value)


def begin_with(ann: Page, bob: Page, value: str) -> None:
    text(ann, 0).fill(value)
    both_see(ann, bob, value)


def select(page: Page, start: int, end: int | None = None) -> None:
    text(page, 0).focus()
    text(page, 0).evaluate("(field, range) => field.setSelectionRange(...range)", [start, end or start])


def a_resting_caret_stays_with_its_line(ann: Page, bob: Page) -> None:
    begin_with(ann, bob, "milk\neggs\nbread\nrice\ntea")
    select(ann, 15)
    begin_with(bob, ann, "oat milk\neggs\nbread\nrice\ntea\njam")
    ann.keyboard.type("s")
    both_see(ann, bob, "oat milk\neggs\nbreads\nrice\ntea\njam")


def every_letter_arrives_once(ann: Page, bob: Page) -> None:
    begin_with(ann, bob, "a: \nb: ")
    select(ann, 3)
    select(bob, 7)
    for hers, his in zip("we need apples and oat milk", "PLEASE CALL THE PLUMBER NOW"):
        ann.keyboard.type(hers)
        bob.keyboard.type(his)
    both_see(ann, bob, "a: we need apples and oat milk\nb: PLEASE CALL THE PLUMBER NOW")


def a_selection_is_replaced_and_only_that_is_undone(ann: Page, bob: Page) -> None:
    # With a new history, so that no pause decides what is undone.
    bob.reload()
    begin_with(ann, bob, "one two six")
    select(bob, 4, 7)
    select(ann, 4)
    ann.keyboard.type("+")
    both_see(ann, bob, "one +two six")

    bob.keyboard.insert_text("2\n3")
    ann.keyboard.press("Backspace")
    both_see(ann, bob, "one 2\n3 six")
    bob.keyboard.press("Control+z")
    both_see(ann, bob, "one two six")
    bob.keyboard.press("Control+Shift+z")
    both_see(ann, bob, "one 2\n3 six")


def an_input_method_is_not_interrupted(ann: Page, bob: Page) -> None:
    method = ann.context.new_cdp_session(ann)

    def compose(word: str) -> None:
        method.send("Input.imeSetComposition", {"text": word, "selectionStart": len(word), "selectionEnd": len(word)})

    begin_with(ann, bob, "to ")
    compose("に")
    both_see(ann, bob, "to に")
    select(bob, 0)
    bob.keyboard.insert_text("go ")
    expect(status(bob)).to_have_text("Saved")
    # This arrives only after Ann's copy has merged Bob's edit.
    compose("にほ")
    expect(text(bob, 0)).to_have_value("go to にほ")

    ann.keyboard.insert_text("日本")
    both_see(ann, bob, "go to 日本")
    ann.keyboard.press("Control+z")
    both_see(ann, bob, "go to ")

    # The browser's Back button can change the notebook in the middle of a word.
    compose("き")
    ann.go_back()
    expect(text(ann, 0)).to_have_value("Not for Bob")
    ann.go_forward()
    bob.keyboard.insert_text("on ")
    both_see(ann, bob, "go on to き")


def emoji_and_equal_letters_are_told_apart(ann: Page, bob: Page) -> None:
    # Each shares one half of its surrogate pair with the one before it.
    for value in ("😀 aaa", "😁 aaa", "🈁 aaa"):
        begin_with(ann, bob, value)
    select(ann, 0, 2)
    ann.keyboard.insert_text("🈂")

    select(bob, 5)
    select(ann, 3)
    ann.keyboard.press("Delete")
    both_see(ann, bob, "🈂 aa")
    bob.keyboard.type("b")
    both_see(ann, bob, "🈂 aba")


def a_large_note_stays_within_the_rate(ann: Page, bob: Page) -> None:
    """Beyond the rate, watches slow down without an error. So this compares sizes, and no times."""
    value = "word " * 6_000
    begin_with(ann, bob, value)
    with ann.expect_request(re.compile("[?&]stamp")) as sent:
        ann.keyboard.type("s")
    both_see(ann, bob, value + "s")

    policy = json.loads(base64.urlsafe_b64decode(sent.value.headers["x-amz-security-token"] + "=="))
    # Two typists each send five batches a second, which go up once and down to both.
    needed = len(sent.value.post_data_buffer) * 2 * 5 * 3
    assert needed <= policy["bytesPerSecond"], (needed, policy)


def a_wait_is_explained(ann: Page, bob: Page) -> None:
    longer = "word " * 6_001
    with held_requests(ann, "stamp"):
        text(ann, 0).fill(longer)
        expect(status(ann)).to_have_text(re.compile(r"Sending a large note whole \(7\d kB\)"))
        ann.locator("footer").scroll_into_view_if_needed()
        expect(status(ann)).to_be_in_viewport()
    both_see(ann, bob, longer)
    begin_with(ann, bob, "short")

    # A copy begins a new watch after each write.
    with held_requests(ann, "watch"):
        text(ann, 0).fill("shorter")
        expect(status(ann)).to_contain_text("Catching up")
    both_see(ann, bob, "shorter")


@contextmanager
def held_requests(page: Page, parameter: str):
    """The page's requests with this query parameter wait until the end of the block."""
    held = []
    is_holding = True
    page.route(re.compile(f"[?&]{parameter}"), lambda route: held.append(route) if is_holding else route.continue_())
    yield
    is_holding = False
    for route in held:
        route.continue_()

"""Attacks by unauthenticated clients and other users. At this point Ann shares `Home` with Bob, but not `Notes`."""

import json

from playwright.sync_api import Page, expect

from .sites import Site, run
from .scenarios import HOME, KEEP_CREDENTIALS, READ, card, cards, delete, status, text, write

STORE = "([id, bytes]) => kept.partition('notebooks/ann/Home/notes').set(id, new Uint8Array(bytes))"
# Yjs updates by the client 1.
DAMAGED = {
    "cut short": b"\x01\x01\x01\x00\x04\x01\x04body\x09abc",
    "an object within the text": b"\x01\x01\x01\x00\x05\x01\x04body\x02{}\x00",
    "a deletion of letters that are yet to be typed": b"\x00\x01\x01\x01\x00\x7f",
}


def an_identity_cannot_be_forged(site: Site) -> None:
    forged = {"remote-user": "ann", "remote_user": "ann"}
    assert site.status("ann", "/api/credentials", HOME) == 200
    assert site.status("ann", "/api/credentials", HOME, password="wrong") == 401
    assert site.status("bob", "/api/credentials", {**HOME, "forUser": "ann"}) == 403
    assert site.status(None, "/api/credentials", HOME, forged) == 401
    assert site.status("an", "/api/credentials", HOME, forged) == 403
    assert site.status("an", "/api/credentials", HOME, {**forged, "connection": "remote-user"}) == 403

    # The proxy and the backend might read these differently.
    for folder in ("//api", "/API", "/%61pi", "/x/../api", "/notes/../api", "/api/..", "/api%2f..%2fapi"):
        assert site.status(None, f"{folder}/credentials", HOME, forged) in (401, 404), folder
    for path in ("/sharing.js", "/../sharing.js", "/listing/../../sharing.js", "/%2e%2e/sharing.js"):
        assert site.status(None, path, method="GET") == 404, path
    for path in ("/listing/../", "/listing/%2e%2e/", "/listing/..%2f"):
        assert "sharing.js" not in site.send(None, path, method="GET")[1], path
    assert site.status(None, "/notes/access?sort_key=count/ann", method="GET") == 403


def another_site_cannot_call(site: Site) -> None:
    cancellation = {"title": "Home", "guest": "bob"}
    for origin in ("https://evil.example", f"{site.url}.evil.example", "https://localhost", "null", None):
        assert site.status("ann", "/api/unshare", cancellation, {"origin": origin}) == 403, origin
    assert site.status("ann", "/api/unshare", cancellation, method="GET") == 403


def a_share_opens_nothing_else(site: Site, bob: Page) -> None:
    account = json.loads(site.send("an", "/api/account")[1])
    assert account["notebooks"] == {"an/Notes": {"state": "member", "mayWrite": True, "guests": []}}
    for title in ("Notes", "Hom"):
        assert site.status("bob", "/api/credentials", {"owner": "ann", "title": title}) == 403, title
    for title in ("", "Home/", "../ann/Notes", "Home\n", "\ud800", ["Home"], None, "x" * 2000):
        assert site.status("bob", "/api/create", {"title": title}) == 400, title
    for call in ("share", "unshare"):
        assert site.status("bob", f"/api/{call}", {**HOME, "guest": "an"}) == 403, call
        assert site.status("ann", f"/api/{call}", {**HOME, "guest": "ann"}) == 400, call

    assert site.status("ann", "/api/share", {**HOME, "guest": "an", "mayWrite": "no"}) == 400

    bob.evaluate(KEEP_CREDENTIALS, HOME)
    assert site.status("an", "/api/accept", HOME) == 403
    # None of these changes anything.
    for user, call in (("an", "leave"), ("ann", "leave"), ("bob", "delete"), ("ann", "share")):
        assert site.status(user, f"/api/{call}", {**HOME, "guest": "bob", "mayWrite": True}) == 200, call
    assert site.status("bob", "/api/credentials", HOME) == 200
    assert bob.evaluate(READ, "notebooks/ann/Home/notes") == "allowed"
    for partition in ("notebooks/ann/Notes/notes", "notebooks/ann/Homework/notes", "access"):
        assert bob.evaluate(READ, partition) == "AccessDenied", partition


def an_owner_cannot_revoke_a_stranger(site: Site, bob: Page) -> None:
    bob.evaluate(KEEP_CREDENTIALS, HOME)
    for call in ("unshare", "share", "unshare"):
        assert site.status("an", f"/api/{call}", {"title": "Notes", "guest": "bob", "mayWrite": True}) == 200, call
    assert bob.evaluate(READ, "notebooks/ann/Home/notes") == "allowed"


def a_default_restore_readmits_nobody(site: Site) -> None:
    def call(user: str, name: str, title: str, **fields: object) -> int:
        return site.status(user, f"/api/{name}", {"owner": "ann", "title": title, "guest": "an", **fields})

    # At the backup the guest is a member of two notebooks, and invited to the third.
    titles = ["Withdrawn", "Deleted", "Declined"]
    for title in titles:
        assert [call("ann", "create", title), call("ann", "share", title, mayWrite=True)] == [200, 200]
    assert [call("an", "accept", title) for title in titles[:2]] == [200, 200]
    repository = site.scratch / "backups"
    run("troupe", "backup", "create", repository, "--bucket", "notes")

    endings = [("ann", "unshare"), ("ann", "delete"), ("an", "leave")]
    assert [call(*ending, title) for ending, title in zip(endings, titles)] == [200] * 3
    run("troupe", "backup", "restore", repository, "--bucket", "notes", "--mode", "missing", "--yes")

    for title in titles:
        assert [call("an", "accept", title), call("an", "credentials", title)] == [403, 403], title
    notebooks = json.loads(site.send("ann", "/api/account")[1])["notebooks"]
    assert "ann/Deleted" not in notebooks and notebooks["ann/Withdrawn"]["guests"] == []

    # The title is free again, and its old guest stays out.
    assert call("ann", "create", "Deleted") == 200
    assert [call(user, "credentials", "Deleted") for user in ("ann", "an")] == [200, 403]


def a_damaged_value_can_be_discarded(ann: Page, bob: Page) -> None:
    for name, value in DAMAGED.items():
        store_and_discard(ann, bob, name, value)


def text_that_is_typed_into_a_damaged_note_is_saved(ann: Page, bob: Page) -> None:
    count = cards(ann).count()
    write(ann, "Hit", "a")
    method = ann.context.new_cdp_session(ann)
    method.send("Input.imeSetComposition", {"text": "b", "selectionStart": 1, "selectionEnd": 1})
    expect(text(bob, 0)).to_have_value("ab")

    # A note stays editable during a composition. The next note shows that the damage has arrived.
    bob.evaluate(STORE, [card(ann, 0).get_attribute("data-id"), list(DAMAGED["cut short"])])
    write(bob, "Later", "x")
    expect(text(ann, 0)).to_have_value("x")
    method.send("Input.insertText", {"text": "bc"})
    expect(cards(bob)).to_have_count(count + 3)
    assert "abc" in [text(bob, at).input_value() for at in range(3)]

    ann.get_by_role("button", name="Keep only what is shown").click()
    expect(cards(ann)).to_have_count(count + 3)
    for _ in range(3):
        delete(ann, 0)
    expect(cards(bob)).to_have_count(count)


def a_costly_value_is_given_up(ann: Page, bob: Page) -> None:
    # Two clients each put 18,000 letters right behind the same one. Yjs compares each pair of them.
    letters = b"\xd0\x8c\x01%c\x00" + b"\x84\x03\x00\x01x" * 18_000
    first = b"\x01\x03\x00\x04\x01\x04body\x01x"
    # The client 4 needs the last letter of the client 1, so Yjs places those before the ones of the client 2.
    last = b"\x01\x04\x00\x84\x01\xcf\x8c\x01\x01x"
    store_and_discard(ann, bob, "costly", b"\x04" + last + first + letters % 2 + letters % 1 + b"\x00")


def store_and_discard(ann: Page, bob: Page, name: str, value: bytes) -> None:
    before = text(ann, 0).input_value()
    bob.evaluate(STORE, [card(ann, 0).get_attribute("data-id"), list(value)])
    for page in (ann, bob):
        expect(card(page, 0).get_by_text("cannot be read"), name).to_be_visible()

    card(ann, 0).get_by_role("button", name="Keep only what is shown").click()
    for page in (ann, bob):
        expect(text(page, 0), name).to_be_editable()
        expect(text(page, 0), name).to_have_value(before)
    expect(status(ann)).to_have_text("Saved")

"""What strangers and other users may try. By now Ann shares `Home` with Bob, and keeps `Notes` to herself."""

import json

from playwright.sync_api import Page

from .sites import Site
from .stories import HOME, KEEP_CREDENTIALS, READ


def an_identity_cannot_be_forged(site: Site) -> None:
    forged = {"remote-user": "ann", "remote_user": "ann"}
    assert site.status("ann", "/api/credentials", HOME) == 200
    assert site.status("ann", "/api/credentials", HOME, password="wrong") == 401
    assert site.status(None, "/api/credentials", HOME, forged) == 401
    assert site.status("an", "/api/credentials", HOME, forged) == 403
    assert site.status("an", "/api/credentials", HOME, {**forged, "connection": "remote-user"}) == 403

    # The proxy and the backend might read these differently.
    for folder in ("//api", "/API", "/%61pi", "/x/../api", "/notes/../api", "/api/..", "/api%2f..%2fapi"):
        assert site.status(None, f"{folder}/credentials", HOME, forged) in (401, 404), folder
    for path in ("/sharing.js", "/../sharing.js", "/client/../../../sharing.js"):
        assert site.status(None, path, method="GET") == 404, path
    assert site.status(None, "/notes/access?sort_key=count/ann", method="GET") == 403


def another_site_cannot_call(site: Site) -> None:
    withdrawal = {"title": "Home", "guest": "bob"}
    for origin in ("https://evil.example", f"{site.url}.evil.example", "https://localhost", "null", None):
        assert site.status("ann", "/api/withdraw", withdrawal, {"origin": origin}) == 403, origin
    assert site.status("ann", "/api/withdraw", withdrawal, method="GET") == 403


def a_share_opens_nothing_else(site: Site, bob: Page) -> None:
    assert json.loads(site.send("an", "/api/account")[1])["notebooks"] == {"an/Notes": {"guests": []}}
    for title in ("Notes", "Hom"):
        assert site.status("bob", "/api/credentials", {"owner": "ann", "title": title}) == 403, title
    for title in ("", "Home/", "../ann/Notes", "Home\n", "\ud800", ["Home"], None, "x" * 2000):
        assert site.status("bob", "/api/create", {"title": title}) == 400, title
    for call in ("share", "withdraw"):
        assert site.status("bob", f"/api/{call}", {**HOME, "guest": "an"}) == 403, call
        assert site.status("ann", f"/api/{call}", {**HOME, "guest": "ann"}) == 400, call

    bob.evaluate(KEEP_CREDENTIALS, HOME)
    assert bob.evaluate(READ, "notebooks/ann/Home/notes") == "allowed"
    for partition in ("notebooks/ann/Notes/notes", "notebooks/ann/Homework/notes", "access"):
        assert bob.evaluate(READ, partition) == "AccessDenied", partition

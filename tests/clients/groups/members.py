"""What the members of a group can and cannot do, with the backend and the page's module of docs/how-to/groups.md.

The guide's blocks are on the path as `backend`, beside `static/`. The environment is that of `troupe dev`.
"""

import logging
import os
import secrets
import subprocess
import time
import unittest
from pathlib import Path
from threading import Thread
from unittest import mock

import backend
from troupe_k2v import NEVER, Bucket, Credentials, Denied, Unavailable
from werkzeug.serving import make_server


class User:
    """Has the session that a sign-in leaves."""

    def __init__(self) -> None:
        self.id = secrets.token_hex(4)
        self.browser = backend.app.test_client()
        with self.browser.session_transaction() as session:
            session.update(user=self.id, until=time.time() + 3600)

    def status(self, name: str, /, **body: object) -> int:
        return self.browser.post(f"/api/{name}", json=body).status_code

    def call(self, name: str, /, **body: str) -> dict:
        answer = self.browser.post(f"/api/{name}", json=body)
        assert answer.status_code == 200, answer.text
        return answer.json

    def store(self, group: str, purpose: str) -> Bucket:
        """With credentials that are never renewed."""
        issued = self.call("credentials", group=group, purpose=purpose)
        key = Credentials(issued["accessKeyId"], issued["secretAccessKey"], issued["sessionToken"])
        return unittest.enterModuleContext(Bucket(backend.kv.name, os.environ["K2V_ENDPOINT"], key))


class Members(unittest.TestCase):
    def setUp(self) -> None:
        self.ann, self.bob, self.cem, self.stranger = (User() for _ in range(4))
        self.home = self.ann.call("create", name="Ann", title="Home")["group"]
        self.bob.call("join", name="Bob", code=self.invitation("writer"))
        self.cem.call("join", name="Cem", code=self.invitation("reader"))

    def invitation(self, role: str) -> str:
        return self.ann.call("invite", group=self.home, role=role)["code"]

    def read(self, store: Bucket, partition: str | None = None) -> str:
        try:
            store[partition or f"g/{self.home}/{self.ann.id}/2027"].get("e/")
        except Denied as error:
            return error.code
        return "allowed"

    def test_credentials_open_only_the_group(self) -> None:
        other = self.ann.call("create", name="Ann", title="Club")["group"]
        store = self.bob.store(self.home, "read")
        self.assertEqual(self.read(store), "allowed")
        for partition in ("access", f"g/{other}/{self.ann.id}/2027"):
            self.assertEqual(self.read(store, partition), "AccessDenied")
        for group in (other, "", self.home[:-1], f"{self.home}/{self.ann.id}"):
            for purpose in ("read", "write"):
                self.assertEqual(self.bob.status("credentials", group=group, purpose=purpose), 403)

    def test_a_member_gains_no_role(self) -> None:
        self.assertEqual(self.cem.status("credentials", group=self.home, purpose="write", user=self.ann.id), 403)
        self.assertEqual(self.bob.status("invite", group=self.home, role="writer"), 403)
        self.assertEqual(self.ann.status("invite", group=self.home, role="owner"), 403)
        self.assertEqual(self.bob.status("remove", group=self.home, member=self.cem.id), 403)
        self.assertEqual(self.ann.status("remove", group=self.home, member=self.ann.id), 403)

    def test_an_invitation_admits_one_new_member(self) -> None:
        code = self.invitation("reader")
        self.assertEqual(self.ann.status("join", name="Ann", code=code), 403)
        self.stranger.call("join", name="Dan", code=code)
        self.assertEqual(User().status("join", name="Eve", code=code), 403)

    def test_an_owner_cannot_fill_the_store_with_invitations(self) -> None:
        backend.access.set(f"invited/{self.ann.id}", "49")
        self.assertEqual([self.ann.status("invite", group=self.home, role="reader") for _ in range(2)], [200, 403])

    def test_a_full_store_gets_an_answer(self) -> None:
        with mock.patch.object(type(backend.access), "transact", side_effect=Denied("full")), self.assertLogs():
            self.assertEqual(self.ann.status("invite", group=self.home, role="reader"), 503)

    def test_a_removal_ends_the_credentials_of_that_member_alone(self) -> None:
        stores = [user.store(self.home, "read") for user in (self.ann, self.bob, self.cem)]
        self.ann.call("remove", group=self.home, member=self.bob.id)
        self.assertEqual([self.read(store) for store in stores], ["allowed", "RevokedToken", "allowed"])
        self.assertEqual(self.bob.call("account")["groups"], {})

    def test_a_removal_ends_the_invitations_to_that_group_alone(self) -> None:
        club = self.ann.call("create", name="Ann", title="Club")["group"]
        to_club = self.ann.call("invite", group=club, role="reader")["code"]
        spare = self.invitation("writer")
        self.ann.call("remove", group=self.home, member=self.bob.id)

        codes = (spare, to_club, self.invitation("reader"))
        self.assertEqual([self.bob.status("join", name="Bob", code=code) for code in codes], [403, 200, 200])

    def test_an_expiry_outlasts_a_removal_until_the_backend_ends_it(self) -> None:
        name = f"g/{self.home}/{self.bob.id}/2027"
        in_an_hour = int(time.time()) + 3600
        self.bob.store(self.home, "write")[name].set("e/1", "debt", expires_at=in_an_hour)
        self.ann.call("remove", group=self.home, member=self.bob.id)

        entries = self.ann.store(self.home, "read")[name]
        self.assertEqual(entries.get("e/1").expires, (in_an_hour,))
        backend.kv[name].touch("e/1", expires_in=NEVER)
        self.assertEqual(entries.get("e/1").expires, (None,))

    def test_a_removal_that_has_failed_can_be_repeated(self) -> None:
        store = self.bob.store(self.home, "read")
        with mock.patch.object(backend.kv, "revoke", side_effect=Unavailable("away")), self.assertRaises(Unavailable):
            backend.remove(self.ann.id, self.home, self.bob.id)
        self.ann.call("remove", group=self.home, member=self.bob.id)
        self.assertEqual(self.read(store), "RevokedToken")

    def test_an_owner_cannot_sign_out_a_stranger_or_a_former_member(self) -> None:
        self.bob.call("remove", group=self.home, member=self.bob.id)
        with mock.patch.object(backend.kv, "revoke") as revoke:
            for user in (self.bob, self.stranger):
                self.ann.call("remove", group=self.home, member=user.id)
        revoke.assert_not_called()

    def test_the_backend_takes_only_texts_in_json_from_a_session(self) -> None:
        self.assertEqual(backend.app.test_client().post("/api/account", json={}).status_code, 401)
        for call in ("account", "sign-out"):
            self.assertEqual(self.ann.browser.post(f"/api/{call}", data="{}", mimetype="text/plain").status_code, 415)
        self.assertEqual(self.ann.status("admit"), 404)
        for title in (None, ["Home"], "\ud800"):
            self.assertEqual(self.ann.status("create", name="Ann", title=title), 400)

    def test_the_page_follows_entries_and_believes_no_value(self) -> None:
        bobs = self.bob.store(self.home, "write")[f"g/{self.home}/{self.bob.id}/2027"]
        bobs.set("e/1", {"what": "Gift", "cents": 1, "author": self.ann.id})
        bobs.set("e/2", b"\xff")
        bobs.set("e/3", "null")
        bobs.set("e/4", {"what": "Refund", "cents": -5})
        for cents in (1, 2):
            bobs.insert("e/5", {"what": "Twice", "cents": cents})
        bobs.set("~copy/receipt", "x")

        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        server = make_server("127.0.0.1", 0, backend.app, threaded=True)
        Thread(target=server.serve_forever, daemon=True).start()
        module = Path(backend.__file__).resolve().with_name("static") / "group.js"
        cookie = self.ann.browser.get_cookie("session").value
        page = Path(__file__).with_name("page.mjs")
        subprocess.run(["node", page, module, str(server.port), cookie, self.home, self.bob.id], check=True)


if __name__ == "__main__":
    unittest.main()

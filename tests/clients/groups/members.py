"""Tests what group members can and cannot do, with the backend and the browser module of examples/groups/README.md.

The guide's code blocks must be importable as `backend`, with `static/` in the same directory. The test needs the
environment variables of `troupe dev`, and `troupe` on the path.
"""

import logging
import os
import secrets
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from threading import Barrier, Thread
from unittest import mock

import backend
from troupe_k2v import NEVER, Bucket, Credentials, Denied, Unavailable
from werkzeug.serving import make_server


def troupe(*arguments: str) -> str:
    done = subprocess.run(["troupe", *arguments], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def with_new_key(name: str) -> Bucket:
    troupe("key", "create", name)
    troupe("bucket", "allow", backend.kv.name, "--key", name, "--read", "--write")
    variables = dict(line.split("=", 1) for line in troupe("key", "export-env", name).splitlines())
    key = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
    return unittest.enterModuleContext(Bucket(backend.kv.name, os.environ["K2V_ENDPOINT"], key))


class User:
    """Has the session that a sign-in leaves."""

    def __init__(self, sub: str | None = None) -> None:
        self.sub = sub or secrets.token_hex(4)
        self.browser = backend.app.test_client()
        with self.browser.session_transaction() as session:
            session.update(backend.begin_session(self.sub))
            self.id = session["user"]

    def with_copied_cookie(self) -> "User":
        thief = User()
        thief.browser.set_cookie("session", self.browser.get_cookie("session").value)
        return thief

    def status(self, name: str, /, **body: object) -> int:
        return self.browser.post(f"/api/{name}", json=body).status_code

    def call(self, name: str, /, **body: str) -> dict:
        answer = self.browser.post(f"/api/{name}", json=body)
        assert answer.status_code == 200, answer.text
        return answer.json

    def credentials(self, group: str, purpose: str) -> Credentials:
        issued = self.call("credentials", group=group, purpose=purpose)
        return Credentials(issued["accessKeyId"], issued["secretAccessKey"], issued["sessionToken"])

    def store(self, group: str, purpose: str) -> Bucket:
        """With credentials that are never renewed."""
        key = self.credentials(group, purpose)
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
        self.assertEqual(self.bob.status("hand_over", group=self.home, member=self.cem.id), 403)
        self.assertEqual(self.bob.status("delete_group", group=self.home), 403)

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

    def test_a_default_restore_readmits_nobody(self) -> None:
        used, spare = self.invitation("reader"), self.invitation("writer")
        club = self.cem.call("create", name="Cem", title="Club")["group"]
        to_club = self.cem.call("invite", group=club, role="reader")["code"]
        party = self.ann.call("create", name="Ann", title="Party")["group"]
        self.bob.call("join", name="Bob", code=self.ann.call("invite", group=party, role="writer")["code"])
        thief = self.stranger.with_copied_cookie()
        entries = backend.kv[f"g/{self.home}/{self.ann.id}/2027"]
        entries.set("e/1", "lost by a bug")
        repository = f"{self.enterContext(tempfile.TemporaryDirectory())}/backups"
        troupe("backup", "create", repository, "--bucket", backend.kv.name)

        User().call("join", name="Dan", code=used)
        User().call("join", name="Eve", code=to_club)
        self.ann.call("remove", group=self.home, member=self.bob.id)
        self.ann.call("delete_group", group=party)
        self.stranger.call("sign-out")
        entries.delete("e/1")
        troupe("backup", "restore", repository, "--bucket", backend.kv.name, "--mode", "missing", "--yes")

        self.assertTrue(entries.get("e/1"))
        self.assertEqual(self.bob.call("account")["groups"], {})
        for group in (self.home, party):
            self.assertEqual(self.bob.status("credentials", group=group, purpose="read"), 403)
        for code in (used, spare, to_club):
            self.assertEqual(self.bob.status("join", name="Bob", code=code), 403)
        self.assertEqual(thief.status("account"), 401)

        # The owner of a deleted group has not become its owner again.
        self.ann.call("hand_over", group=self.home, member=self.cem.id)
        self.ann.call("delete_account")

    def test_an_owner_hands_over_and_leaves(self) -> None:
        self.ann.call("remove", group=self.home, member=self.bob.id)
        for heir in (self.ann, self.bob, self.stranger):
            self.assertEqual(self.ann.status("hand_over", group=self.home, member=heir.id), 403)
        self.assertEqual(self.ann.status("delete_account"), 403)

        spare = self.invitation("writer")
        self.ann.call("hand_over", group=self.home, member=self.cem.id)
        self.assertEqual(self.bob.status("join", name="Bob", code=spare), 403)
        self.assertEqual(self.ann.status("invite", group=self.home, role="reader"), 403)
        self.ann.call("remove", group=self.home, member=self.ann.id)
        members = self.cem.call("account")["groups"][self.home]["members"].values()
        roles = {member["name"]: member["role"] for member in members}
        self.assertEqual(roles, {"Ann": "former", "Bob": "former", "Cem": "owner"})

    def test_a_deletion_of_a_group_that_has_failed_can_be_retried(self) -> None:
        spare = self.invitation("writer")
        self.bob.store(self.home, "write")[f"g/{self.home}/{self.bob.id}/2027"].set("e/1", "x")
        stores = [user.store(self.home, "read") for user in (self.ann, self.bob, self.cem)]
        for step in ("revoke", "delete_partitions"):
            with mock.patch.object(backend.kv, step, side_effect=Unavailable("away")), self.assertLogs():
                self.assertEqual(self.ann.status("delete_group", group=self.home), 503)
            self.assertEqual(self.ann.call("account")["groups"][self.home]["role"], "deleting")
            self.assertEqual(self.stranger.status("join", name="Dan", code=spare), 403)

        self.ann.call("delete_group", group=self.home)
        self.assertEqual([self.read(store) for store in stores], ["RevokedToken"] * 3)
        self.assertEqual([user.call("account")["groups"] for user in (self.ann, self.bob, self.cem)], [{}] * 3)
        self.assertEqual(list(backend.kv.partitions(prefix=f"g/{self.home}/")), [])

    def test_a_deleted_account_leaves_no_entry_name_or_session(self) -> None:
        laptop = User(self.bob.sub)
        self.bob.store(self.home, "write")[f"g/{self.home}/{self.bob.id}/2027"].set("e/1", "x")
        self.bob.call("delete_account")
        self.assertEqual(laptop.status("account"), 401)
        self.assertEqual(list(backend.kv.partitions(prefix=f"g/{self.home}/")), [])
        members = self.ann.call("account")["groups"][self.home]["members"]
        self.assertEqual(members[self.bob.id], {"name": "", "role": "former"})

    def test_the_deletion_of_an_account_handles_its_groups_at_once_and_resumes_with_the_unfinished_ones(self) -> None:
        groups = [self.home]
        for _ in range(7):
            groups.append(self.ann.call("create", name="Ann", title="Club")["group"])
            self.bob.call("join", name="Bob", code=self.ann.call("invite", group=groups[-1], role="writer")["code"])
        prefixes = [f"g/{group}/{self.bob.id}/" for group in groups]
        for prefix in prefixes:
            backend.kv[f"{prefix}2027"].set("e/1", "x")

        # The barrier breaks unless the calls for all groups are in progress together.
        together = Barrier(len(groups), timeout=120)
        delete_partitions = backend.kv.delete_partitions

        def fail_for_the_first_group(prefix: str) -> None:
            together.wait()
            if prefix == prefixes[0]:
                raise Unavailable("away")
            delete_partitions(prefix)

        with mock.patch.object(backend.kv, "delete_partitions", fail_for_the_first_group), self.assertLogs():
            self.assertEqual(self.bob.status("delete_account"), 503)

        # This entry returns in a finished group, as it would after a restore.
        backend.kv[f"{prefixes[1]}2027"].set("e/1", "x")
        with mock.patch.object(backend.kv, "delete_partitions", wraps=delete_partitions) as deletion:
            self.bob.call("delete_account")
        self.assertCountEqual([call.args[0] for call in deletion.call_args_list], prefixes[:2])
        for group in groups:
            self.assertEqual(list(backend.kv.partitions(prefix=f"g/{group}/")), [])
            self.assertEqual(backend.access.get(f"member/{group}/{self.bob.id}").json(), backend.NAMELESS)

    def test_a_member_who_joins_during_the_deletion_of_their_account_can_be_removed(self) -> None:
        def join_again(_prefix: str) -> None:
            backend.join(self.bob.id, "Bob", backend.invite(self.ann.id, self.home, "writer")["code"])

        with mock.patch.object(Bucket, "delete_partitions", side_effect=join_again):
            self.bob.call("delete_account")
        self.assertEqual(backend.role_of(self.bob.id, self.home), "writer")

        self.ann.call("remove", group=self.home, member=self.bob.id)
        self.assertEqual(User(self.bob.sub).status("credentials", group=self.home, purpose="read"), 403)

    def test_a_request_that_a_sign_out_overtakes_gets_no_credentials(self) -> None:
        def sign_out(user: str, _group: str) -> str:
            for key in backend.access.keys(prefix=f"session/{user}/"):
                backend.end_session(key)
            return "writer"

        with mock.patch.object(backend, "role_of", side_effect=sign_out):
            self.assertEqual(self.bob.status("credentials", group=self.home, purpose="read"), 401)

    def test_a_member_with_any_sub_can_be_removed(self) -> None:
        for sub in ("x" * 300, "é/" * 100, "line\nbreak"):
            member = User(sub)
            member.call("join", name="Dan", code=self.invitation("reader"))
            store = member.store(self.home, "read")
            self.ann.call("remove", group=self.home, member=member.id)
            self.assertEqual(self.read(store), "RevokedToken")

    def test_a_sign_out_ends_a_copied_cookie_and_its_credentials_but_no_other_session(self) -> None:
        laptop, thief = User(self.bob.sub), self.bob.with_copied_cookie()
        store = thief.store(self.home, "read")
        self.bob.call("sign-out")
        self.assertEqual((thief.status("account"), self.read(store)), (401, "RevokedToken"))
        self.assertEqual(laptop.status("account"), 200)

    def test_a_running_client_outlasts_the_replacement_of_the_backends_key(self) -> None:
        store = Bucket(backend.kv.name, os.environ["K2V_ENDPOINT"], lambda: self.bob.credentials(self.home, "read"))
        self.enterContext(store)
        with mock.patch.object(backend, "kv", with_new_key("replaced")):
            fixed = self.bob.store(self.home, "read")
            self.assertEqual([self.read(fixed), self.read(store)], ["allowed", "allowed"])

        troupe("key", "delete", "replaced", "--yes")
        self.assertEqual([self.read(fixed), self.read(store)], ["AccessDenied", "allowed"])

    def test_an_expiry_outlasts_a_removal_until_the_backend_ends_it(self) -> None:
        name = f"g/{self.home}/{self.bob.id}/2027"
        in_an_hour = int(time.time()) + 3600
        self.bob.store(self.home, "write")[name].set("e/1", "debt", expires_at=in_an_hour)
        self.ann.call("remove", group=self.home, member=self.bob.id)

        entries = self.ann.store(self.home, "read")[name]
        self.assertEqual(entries.get("e/1").expires, (in_an_hour,))
        backend.kv[name].touch("e/1", expires_in=NEVER)
        self.assertEqual(entries.get("e/1").expires, (None,))

    def test_a_removal_that_has_failed_can_be_retried(self) -> None:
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
            nested = self.ann.browser.post(f"/api/{call}", data="[" * 1000, mimetype="application/json")
            self.assertEqual(nested.status_code, 400)
        self.assertEqual(self.ann.status("dismiss"), 404)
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

"""Tests the console over HTTP: who can sign in, what a token's scope allows, and how large a page may be."""

import concurrent.futures
import html
import json
import os
import pathlib
import re
import subprocess
import unittest
import urllib.parse

from harness import HOSTILE_KEYS, HOSTILE_VALUE, PROGRAM, Node, Session, page_path

READ_ONLY = """GetClusterHealth GetClusterStatus GetClusterLayout GetClusterLayoutHistory PreviewClusterLayoutChanges ListAlarms
ListWorkers GetTraffic ListRecentRequests GetTop ListBuckets GetBucketInfo GetBucketTotals ListLargestPartitions ListKeys ReadItems""".split()


def setUpModule():
    global node, operator
    node = Node(unittest.addModuleCleanup)
    operator = Session(node)


class SigningIn(unittest.TestCase):
    def test_the_links_of_dev_and_of_the_command_work_once_and_fetching_them_does_not_use_them(self):
        for link in [node.logged(r"# Console: (\S+)")[1], node.command("console", "-q")]:
            self.assertEqual(operator.get(link.removeprefix(node.origin)).status, 200)
            self.assertEqual(Session(node, link=link).get("/console").status, 200)
            again = Session(node, link=link)
            self.assertEqual((again.login.status, again.cookie), (403, ""))

    def test_the_cookie_is_hidden_from_scripts_and_other_sites(self):
        attributes = set(operator.login.headers["set-cookie"].split("; ")[1:])
        self.assertEqual(attributes, {"HttpOnly", "SameSite=Strict", "Path=/console", "Max-Age=43200"})
        behind_tls = {"origin": "https://proxy", "sec-fetch-site": "same-origin"}
        self.assertIn("; Secure", Session(node).send("/console/login", {"token": node.token("*")}, behind_tls).headers["set-cookie"])

    def test_foreign_cookies_of_any_bytes_do_not_hide_the_session(self):
        for foreign in ["name=é".encode(), b"name=\xff\xfe", b"\xe9"]:
            for cookie in [foreign + b"; " + operator.cookie.encode(), operator.cookie.encode() + b"; " + foreign]:
                self.assertEqual(operator.get("/console", cookie=cookie).status, 200, cookie)

    def test_an_unauthenticated_user_gets_only_the_sign_in_page(self):
        stranger = Session(node, token=node.token("*") + "x")
        self.assertEqual(stranger.login.status, 403)
        stranger.cookie = operator.cookie + "x"
        for path in ["/console", "/console/keys", page_path("/item/download", bucket="dev", pk="a", sk="b")]:
            answer = stranger.get(path)
            self.assertEqual((answer.status, answer.headers["location"]), (303, "/console/login"))
        self.assertEqual(stranger.send("/console/key/create", {}).status, 403)
        self.assertEqual(stranger.send("/console/login", {"token": "x" * 5000}).status, 413)

    def test_the_cookie_does_not_open_the_admin_api(self):
        self.assertEqual(operator.get("/v2/ListKeys").status, 403)

    def test_signing_out_and_deleting_the_token_end_a_session(self):
        token = node.token("*")
        leaving, revoked = Session(node, token), Session(node, token)
        leaving.post("/console/logout")
        self.assertEqual((leaving.get("/console").status, revoked.get("/console").status), (303, 200))
        node.admin("DeleteAdminToken", {}, id=token.split(".")[0])
        self.assertEqual(revoked.get("/console").status, 303)

    def test_a_session_ends_with_the_expiry_of_its_token_or_behind_32_newer_ones(self):
        token = node.token("*")
        sessions = [Session(node, token) for _ in range(33)]
        self.assertEqual([session.get("/console/keys").status for session in sessions[:2]], [303, 200])
        node.admin("UpdateAdminToken", {"expiration": "2020-01-01T00:00:00Z"}, id=token.split(".")[0])
        self.assertEqual(sessions[-1].get("/console/keys").status, 303)
        self.assertIn("within 15 minutes", node.command("console"))

    def test_a_form_needs_the_token_of_its_session_and_the_origin_of_the_console(self):
        create = lambda form, headers=None: operator.send("/console/bucket/create", {"name": "forged", **form}, headers).status
        own = {"form_token": operator.form_token()}
        self.assertEqual(create({}), 403)
        self.assertEqual(create({"form_token": Session(node).form_token()}), 403)
        for headers in [{"sec-fetch-site": "cross-site"}, {"sec-fetch-site": "same-site"}, {"origin": "http://127.0.0.1:1"}, {"origin": "null"}]:
            self.assertEqual(create(own, headers), 403, headers)
            self.assertEqual(operator.send("/console/login", {"token": node.token("*")}, headers).status, 403, headers)
        self.assertEqual(operator.get("/console/bucket/create?name=forged").status, 404)
        self.assertNotIn("forged", node.command("bucket", "list"))
        self.assertEqual(create(own, {"origin": node.origin}), 303)

    def test_every_response_has_the_content_policy(self):
        for path in ["/console", "/console/login", "/console/nothing", "/console/console.js"]:
            headers = operator.get(path).headers
            self.assertRegex(headers["content-security-policy"], "^default-src 'none'.*frame-ancestors 'none'$")
            self.assertNotIn("unsafe", headers["content-security-policy"])
            self.assertEqual(headers["x-content-type-options"], "nosniff")


class Scopes(unittest.TestCase):
    def test_a_read_only_token_sees_no_forms_and_cannot_send_them(self):
        bucket, item = node.bucket("guarded"), dict(bucket="guarded", pk="p", sk="s")
        node.put("guarded", [("p", "s", b"kept")])
        node.k2v("SEARCH", "guarded", [{"partitionKey": "p"}], prefix="g/")
        reader = Session(node, node.token(*READ_ONLY, "GetKeyInfo"))
        pages = [page_path(path) for path in ["", "/layout", "/buckets", "/keys", "/activity"]]
        pages += [page_path("/bucket", id=bucket), page_path("/key", id=node.key[0]), page_path("/browse", bucket="guarded", pk="p")]
        for path in [*pages, page_path("/item", **item, edit="new")]:
            page = reader.get(path)
            self.assertEqual(page.status, 200, path)
            self.assertEqual(re.findall(r'method="post" action="([^"]*)"', page.text), ["/console/logout"], path)
            self.assertNotRegex(page.text, "New item|>Edit<|in the scope", path)
        grant = dict(id=bucket, other=node.key[0])
        for path in [
            *(page_path(f"/layout/{form}", node=node.id, version=2) for form in ["assign", "remove", "copies", "apply", "revert", "cancel"]),
            *(page_path(f"/bucket/{form}", id=bucket) for form in ["create", "quotas", "delete"]),
            *(page_path(f"/key/{form}", id=node.key[0]) for form in ["create", "update", "delete"]),
            *(page_path(f"/grant/{form}", **grant) for form in ["allow", "deny"]),
            *(page_path(f"/item/{form}", **item) for form in ["save", "delete"]),
            page_path("/activity/sign-out", key=node.key[0], bucket=bucket, prefix="g/"),
        ]:
            answer = reader.post(path, gateway=1, read=1, other=node.key[0], allow_down_nodes=1, etag=node.item(**item)["etag"].strip('"'))
            self.assertEqual(answer.status, 403, path)
        self.assertEqual(node.item(**item)["values"], [b"kept"])

    def test_items_need_their_own_scope_and_a_link_has_the_scope_of_its_maker(self):
        token = node.token("CreateConsoleLink", "ListBuckets")
        command = [PROGRAM, "console", "-q", "--endpoint", node.origin, "--admin-token", token]
        session = Session(node, link=subprocess.check_output(command, text=True).strip())
        self.assertEqual(session.get("/console/buckets").status, 200)
        for path in ["/keys", "/browse", "/item", "/item/download", "/item/new"]:
            self.assertEqual(session.get(page_path(path, bucket="dev", pk="p", sk="s")).status, 403, path)
        node.admin("UpdateAdminToken", {"scope": ["ReadItems"]}, id=token.split(".")[0])
        self.assertEqual(session.get("/console/buckets").status, 403)
        self.assertEqual(session.get("/console/browse?bucket=dev").status, 200)

    def test_a_secret_is_shown_once(self):
        page = operator.post("/console/key/create", name="once").headers["location"]
        secret = node.admin("GetKeyInfo", search="once", showSecretKey="true")["secretAccessKey"]
        self.assertNotIn(secret, operator.get(page, **{"x-console-script": "1"}).text)
        self.assertIn(secret, operator.get(page).text)
        self.assertNotIn(secret, operator.get(page).text)
        self.assertNotIn(secret, node.log.read_text())

    def test_the_exports_of_a_new_key_have_the_public_endpoints_or_else_the_local_one(self):
        public = "https://a.example:3904,https://b.example:3904,https://c.example:3904"
        configured = Node(self.addCleanup, TROUPE_K2V_API__PUBLIC_ENDPOINT=public)
        for at, endpoint in [(node, f"http://{node.k2v_origin}"), (configured, public)]:
            session = Session(at)
            page = session.get(session.post("/console/key/create", name="exported").headers["location"])
            exports = html.unescape(re.search(r"<pre>(unset[^<]*)", page.text)[1])
            printed = subprocess.check_output(["bash", "-c", f"{exports}\nprintenv K2V_ENDPOINT AWS_REGION"], text=True)
            self.assertEqual(printed.split(), [endpoint, "garage"])

    def test_no_page_holds_the_secret_of_a_key_and_no_stored_file_that_of_an_admin_token(self):
        token, bucket = node.token("*"), node.bucket("secrets")
        node.put("secrets", [("p", "s", b"v")])
        session = Session(node, token)
        pages = [page_path(path) for path in ["", "/layout", "/buckets", "/keys", "/activity"]]
        pages += [page_path("/bucket", id=bucket), page_path("/key", id=node.key[0])]
        for path in pages + [page_path(path, bucket="secrets", pk="p", sk="s") for path in ["/browse", "/item"]]:
            page = session.get(path)
            self.assertEqual((page.status, node.key[1] in page.text, token in page.text), (200, False, False), path)
        for file in filter(pathlib.Path.is_file, node.folder.rglob("*")):
            with file.open("rb") as stored:
                self.assertFalse(token.split(".")[1].encode() in stored.read(64 << 20), file)


class Editing(unittest.TestCase):
    def editor(self, item):
        page = operator.get(page_path("/item", **item))
        return operator.get(page.link("Edit") or page.link("Merge from this"))

    def send(self, form, item, page, value=""):
        fields = {name: page.field(name) for name in ["etag", "expires"]}
        return operator.post(page_path(f"/item/{form}", **item), **fields, value=value).status

    def test_a_form_changes_only_the_item_that_its_page_showed(self):
        item = dict(bucket="dev", pk="locks", sk="backup")
        new = operator.get(page_path("/item/new", bucket="dev"))
        self.assertEqual([self.send("save", item, new, value) for value in ["ann", "bob"]], [303, 412])
        stale = self.editor(item)
        node.put("dev", [("locks", "backup", b"carl")], **{"if": node.item(**item)["etag"]})
        for form in ["save", "delete"]:
            self.assertEqual(self.send(form, item, stale, "dora"), 412)
            self.assertEqual(operator.post(page_path(f"/item/{form}", **item), value="dora").status, 400)
        self.assertEqual((node.item(**item)["values"], len(node.item(**item)["v"])), ([b"carl"], 1))
        self.assertEqual(self.send("delete", item, self.editor(item)), 303)
        self.assertEqual(node.item(**item)["v"], [None])

    def editor_of(self, key, *values):
        """Stores the values as siblings. Returns the item, the text in its editor, and a function that submits the editor."""
        item = dict(bucket="dev", pk=self._testMethodName, sk=key)
        for value in values:
            node.put("dev", [(item["pk"], key, value)])
        page = self.editor(item)
        action = html.unescape(re.search(r'action="(/console/item/save[^"]*)"', page.text)[1])

        def save(text, **fields):
            return operator.post(action, etag=page.field("etag"), value=text.replace("\n", "\r\n"), **fields)

        return item, html.unescape(re.search(r"<textarea[^>]*>\n([^<]*)<", page.text)[1]), save

    def test_json_is_indented_in_the_editor_and_keeps_its_bytes_unless_it_is_edited(self):
        odd = b'{"z":1.10,"a":[9007199254740993,1e999,{}],\r\n"z":"\\u00e9, <\\"]"}\n'
        indented = '{\n  "z": 1.10,\n  "a": [\n    9007199254740993,\n    1e999,\n    {}\n  ],\n  "z": "\\u00e9, <\\"]"\n}'
        too_long_to_indent = "[" + "1," * 20_000 + "1]"
        cases = [(odd, indented), (too_long_to_indent.encode(), too_long_to_indent), (b" 7", " 7"), (b'{"a":', '{"a":')]
        for at, (value, expected) in enumerate(cases):
            item, text, save = self.editor_of(str(at), value)
            self.assertEqual(text, expected)
            self.assertEqual(save(text, expires="2100-01-01T00:00:00Z").status, 303)
            self.assertEqual((node.item(**item)["values"], node.item(**item)["expires"]), ([value], [4102444800]))

        item, text, save = self.editor_of("edited", odd)
        self.assertEqual(save(text.replace("1.10", "2.50")).status, 303)
        self.assertEqual(node.item(**item)["values"], [indented.replace("1.10", "2.50").encode()])

        item, text, save = self.editor_of("siblings", b'{"a":1}', b'{"a":2}')
        self.assertEqual(save(text).status, 303)
        self.assertEqual(node.item(**item)["values"], ["".join(text.split()).encode()])

    def test_invalid_json_replaces_json_only_after_a_confirmation(self):
        too_long_to_edit = b"[" + b"1," * 50_000 + b"1]"
        for at, values in enumerate([[b"{}"], [b"[1]", b"text"], [too_long_to_edit]]):
            item, _, save = self.editor_of(str(at), *values)
            for text, encoding in [('{"a":1,}', "text"), ("{} {}", "text"), ("", "text"), ("22ff22", "hex")]:
                self.assertEqual(save(text, encoding=encoding).status, 400)
            self.assertEqual(node.item(**item)["values"], values)
            self.assertEqual([save("{", allow_invalid_json="1").status, save("{").status], [303, 412])
            self.assertEqual(node.item(**item)["values"], [b"{"])

    def test_saving_keeps_the_expiry_and_merging_the_latest(self):
        far = 4_000_000_000
        for at, (expiries, kept) in enumerate([([far], [far]), ([far, far + 9], [far + 9]), ([far + 9, far], [far + 9]), ([far, None], None)]):
            item = dict(bucket="dev", pk="sessions", sk=str(at))
            for expires in expiries:
                node.put("dev", [("sessions", str(at), str(expires).encode())], expires=expires)
            self.assertEqual(self.send("save", item, self.editor(item), "new"), 303)
            saved = node.item(**item)
            self.assertEqual((saved["values"], saved.get("expires")), ([b"new"], kept))


class Contents(unittest.TestCase):
    def test_a_download_is_the_value_and_never_a_page(self):
        value = HOSTILE_VALUE + bytes(range(256)) * 1000
        node.put("dev", [("files", 'x".html', value)])
        page = operator.get(page_path("/item", bucket="dev", pk="files", sk='x".html'))
        download = operator.get(page.link("Download"))
        self.assertEqual(download.body, value)
        self.assertEqual(download.headers["content-type"], "application/octet-stream")
        self.assertEqual(download.headers["content-disposition"], 'attachment; filename="x--html.bin"')
        path, shown = page.link("Show all"), b""
        while path:
            page = operator.get(path)
            self.assertLessEqual(len(page.body), 100_000)
            shown += bytes.fromhex("".join(re.findall(r"(?m)^[0-9a-f]{6}  (.{48})", page.text)))
            path = page.link("Next")
        self.assertEqual(shown, value)

    def test_a_value_is_in_the_editor_whole_or_not_at_all(self):
        for key, value, fits in [("long", "x" * 50_000, True), ("longer", "x" * 70_000, False), ("escaped", "<" * 20_000, False)]:
            node.put("dev", [("edited", key, value.encode())])
            editor = operator.get(operator.get(page_path("/item", bucket="dev", pk="edited", sk=key)).link("Edit"))
            self.assertEqual(re.search(r"<textarea[^>]*>\n([^<]*)<", editor.text)[1], value if fits else "")
            self.assertEqual("too long to be edited" in editor.text, not fits)

    def test_a_403_can_be_traced_to_its_reason(self):
        node.admin("CreateBucket", {"globalAlias": "private"})
        node.k2v("SEARCH", "dev", [], key=(node.key[0], "wrong"))
        node.k2v("SEARCH", "dev", [], key=("GK" + "0" * 24, "unknown"))
        node.k2v("POST", "private", [])
        node.k2v("POST", "dev", [{"pk": "p", "sk": "s", "ttl": "personal data"}, "personal data"])
        node.k2v("SEARCH", "dev", [{"partitionKey": "p", "prefix": "a", "start": "personal data"}])
        for text in [operator.get("/console/activity").text, node.command("activity")]:
            for expected in ["wrong_signature", "unknown_key", "GK" + "0" * 24, "no_write_permission", "private", "InvalidRequest"]:
                self.assertIn(expected, text)
            self.assertNotIn("personal data", text)
        self.assertRegex(operator.get("/console").text, r"Errors</h2><p[^>]*><strong>5<")

    def test_a_slow_request_is_listed_with_its_waits(self):
        impatient = Node(self.addCleanup, TROUPE_SLOW_REQUEST_MS="1")
        impatient.put("dev", [("personal data", f"{number}", b"v") for number in range(5000)])
        for text in [Session(impatient).get("/console/activity").text, impatient.command("activity")]:
            self.assertRegex(text, r"ueue \d+ ms, disk \d+ ms, journal \d+ ms")
            self.assertNotIn("personal data", text)

    def test_a_key_gets_limits(self):
        key = node.admin("CreateKey", {"name": "limited"})["accessKeyId"]
        self.assertEqual(operator.post(page_path("/key/limits", id=key), stored="0").status, 400)
        operator.post(page_path("/key/limits", id=key), requests=7, stored="1 kB")
        limits = {"requestsPerSecond": 7, "bytesPerSecond": None, "storedBytes": 1000}
        self.assertEqual(node.admin("GetKeyInfo", id=key)["limits"], limits)
        self.assertRegex(operator.get(page_path("/key", id=key)).text, "at most 7")

    def test_quotas_are_set_and_only_an_empty_bucket_is_deleted(self):
        full, empty = node.bucket("full"), node.bucket("empty")
        node.put("full", [("p", "s", b"v")])
        self.assertEqual(operator.post(page_path("/bucket/quotas", id=full), size="much").status, 400)
        operator.post(page_path("/bucket/quotas", id=full), size="10 GB", items=4)
        self.assertEqual(node.admin("GetBucketInfo", id=full)["quotas"], {"maxSize": 10**10, "maxObjects": 4})
        self.assertIn("Quota: 1 of 4 used", operator.get(page_path("/bucket", id=full)).text)
        self.assertEqual([operator.post(page_path("/bucket/delete", id=bucket)).status for bucket in (full, empty)], [409, 303])
        self.assertEqual(operator.get(page_path("/bucket", id=empty)).status, 404)

    def test_a_sample_finds_the_busiest_partition(self):
        bucket = node.bucket("busy")
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            page = pool.submit(operator.get, page_path("/bucket", id=bucket, sample=1))
            while not concurrent.futures.wait([page], timeout=0.1).done:
                node.k2v("SEARCH", "busy", [{"partitionKey": key} for key in ["cold", "hot", "hot", "hot"]])
        self.assertRegex(page.result().text, "Busiest partitions.*>hot<.*>cold<")

    def test_a_refused_user_is_named_in_a_sample_and_found_by_the_id_of_its_request(self):
        bucket = node.bucket("users")
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            page = pool.submit(operator.get, page_path("/bucket", id=bucket, sample=1))
            while not concurrent.futures.wait([page], timeout=0.1).done:
                refusal = node.k2v("SEARCH", "users", [{"partitionKey": "ann"}], prefix="<eve>")
        self.assertRegex(page.result().text, "Temporary credentials for.*&lt;eve&gt;")
        self.assertRegex(operator.get(page_path("/activity", q=json.loads(refusal.body)["requestId"])).text, "outside_prefix.*&lt;eve&gt;")

    def test_a_sign_out_names_exactly_one_user_and_is_audited(self):
        where = dict(key=node.key[0], bucket=node.bucket("signed"))
        for users in [{}, dict(prefix=""), dict(subject="eve", prefix="g/"), dict(subject="eve", all_partitions=1)]:
            self.assertEqual(operator.post(page_path("/activity/sign-out", **where, **users)).status, 400, users)
        path = page_path("/activity/sign-out", **where, subject="eve")
        self.assertEqual((operator.get(path).status, operator.send(path, {}).status), (404, 403))
        self.assertEqual(node.k2v("SEARCH", "signed", [], allPartitions=True, subject="eve").status, 200)
        self.assertEqual(operator.post(path).status, 303)
        node.logged(r'who=operator via=console .* action=RevokeCredentials result=ok details=.*"subject":"eve"')

    def test_the_largest_partitions_come_first(self):
        bucket = node.bucket("sizes")
        node.put("sizes", [(f"p{size}", "s", b"x" * size) for size in range(1, 40)])
        for text in [operator.get(page_path("/bucket", id=bucket)).text, node.command("bucket", "largest", "sizes")]:
            self.assertEqual(re.findall(r"[> ](p\d+)\b", text)[:3], ["p39", "p38", "p37"])

    def test_each_size_has_one_name_and_the_partitions_add_up_to_their_bucket(self):
        bucket = node.bucket("named")
        node.put("named", [("p", "kept", b"x" * 30), ("p", "deleted", None), ("q", "kept", b"x" * 5)])
        of_p = {"Value bytes": 30, "Stored bytes": 1 + 4 + 30 + 64, "Tombstone bytes": 1 + 7 + 64}
        of_bucket = {"Value bytes": 35, "Stored bytes": 99 + 74, "Tombstone bytes": 72}

        partitions = json.loads(node.command("bucket", "largest", "named", "-o", "json"))["partitions"]
        for field, name in [("bytes", "Value bytes"), ("storedBytes", "Stored bytes"), ("tombstoneBytes", "Tombstone bytes")]:
            self.assertEqual(sum(partition[field] for partition in partitions), of_bucket[name])
            self.assertEqual(node.admin("GetBucketInfo", id=bucket)[field], of_bucket[name])
            self.assertRegex(node.command("bucket", "info", "named"), rf"{name}: +{of_bucket[name]} B")

        headings, first, _ = (re.split("  +", line.strip()) for line in node.command("bucket", "largest", "named").splitlines())
        self.assertLessEqual({(name, f"{size} B") for name, size in of_p.items()}, set(zip(headings, first)))
        page = re.sub("(<[^>]*>)+", "|", operator.get(page_path("/bucket", id=bucket)).text)
        for expected in ["|Stored bytes|173 B|", "|Value bytes|35 B|", "|Tombstone bytes|72 B|", "|Stored bytes|Tombstone bytes|p|1|99 B|72 B|"]:
            self.assertIn(expected, page)

    def test_the_pages_of_folders_have_every_one_once_and_pass_over_large_ones(self):
        node.bucket("folders")
        sizes = {f"{number:03}": 401 if number % 40 == 0 else 3 for number in range(110)}
        node.put("folders", [(f"g/{name}/{number}", "s", b"v") for name, size in sizes.items() for number in range(size)])
        expected = [(name, "≥ 400" if size > 400 else "3") for name, size in sizes.items()]
        for options, order in [({}, expected), ({"reverse": 1}, expected[::-1])]:
            path, listed = page_path("/browse", bucket="folders", prefix="g/", **options), []
            while path:
                page = operator.get(path)
                listed += re.findall(r"<bdi>(\d{3})/</bdi></a></td><td[^>]*>([^<]*)", page.text)
                path = page.link("Next")
            self.assertEqual(listed, order)

    def test_the_pages_of_a_listing_have_every_key_once(self):
        keys = [f"{number:04}" + "é" * (number % 3 * 250) for number in range(130)]
        node.put("dev", [("paged", key, b"v") for key in keys])
        for options, expected in [({}, range(130)), ({"reverse": 1, "start": "0120z", "end": "0009z"}, range(120, 9, -1)), ({"prefix": "011"}, range(110, 120))]:
            path, listed = page_path("/browse", bucket="dev", pk="paged", **options), []
            while path:
                page = operator.get(path)
                listed += map(int, re.findall(r"<bdi>(\d{4})", page.text))
                path = page.link("Next")
            self.assertEqual(listed, list(expected))

    def test_the_steps_of_a_search_find_every_match_once(self):
        node.bucket("searched")
        items = [(f"u/ann/{n % 3}", f"{n:03}", json.dumps({"n": n % 2, "t": "Café"}).encode()) for n in range(330)]
        items += [(f"u/ann/small/{n}", "k", b'{"n": 1}') for n in range(420)]
        items += [("u/ann/" + key, key, b'{"n": 1}') for key in HOSTILE_KEYS]
        for at in range(0, len(items), 500):
            node.put("searched", items[at : at + 500])
        node.put("searched", [("u/bob/0", "k", b'{"n": 1}'), ("u/ann/0", "~copy/1", b'{"n": 1}')])

        def found(**query):
            path, links = page_path("/search", bucket="searched", prefix="u/ann/", **query), []
            while path:
                page = operator.get(path)
                self.assertFalse("<img src=x" in page.text)
                links += [html.unescape(link) for link in re.findall(r'href="(/console/item\?[^"]*)"', page.text)]
                path = page.link("Continue")
            return [tuple(urllib.parse.parse_qs(link)[name][0] for name in ["pk", "sk"]) for link in links]

        self.assertEqual(found(field="n=1"), sorted((pk, sk) for pk, sk, value in items if json.loads(value)["n"]))
        self.assertEqual(found(text="CAFÉ"), sorted((pk, sk) for pk, sk, _ in items[:330]))
        self.assertIn("NAME=VALUE", operator.get(page_path("/search", bucket="searched", field="n")).text)
        without_items = Session(node, node.token("ListBuckets"))
        self.assertEqual(without_items.get(page_path("/search", bucket="searched", text="a")).status, 403)

    def test_folders_can_be_sorted_by_their_whole_size(self):
        node.bucket("sized")
        node.put("sized", [(f"u/bob/{n}", "k", b"x") for n in range(450)] + [("u/ann/a", "k", b"x" * 440), ("u/cy", "k", b"x" * 460)])
        page = operator.get(operator.get(page_path("/browse", bucket="sized", prefix="u/")).link("By size"))
        self.assertEqual(re.findall(r"<bdi>(ann/|bob/|cy)</bdi>", page.text), ["cy", "bob/", "ann/"])

    def test_only_harmless_images_are_displayed_and_encrypted_values_are_labelled(self):
        values = {"gif": b"GIF89a<script>", "svg": b"<svg onload='alert(1)'/>", "sealed": b"\xf5" + bytes(40)}
        node.put("dev", [("kinds", sk, value) for sk, value in values.items()])
        pages = {sk: operator.get(page_path("/item", bucket="dev", pk="kinds", sk=sk)) for sk in values}
        self.assertEqual([sk for sk in values if "/item/image" in pages[sk].text], ["gif"])
        self.assertEqual([sk for sk in values if ">encrypted<" in pages[sk].text], ["sealed"])
        self.assertRegex(operator.get(page_path("/browse", bucket="dev", pk="kinds")).text, ">GIF image<.*>encrypted<")

        gif, svg = (operator.get(pages[sk].link("Download").replace("/download", "/image")) for sk in ["gif", "svg"])
        self.assertEqual((gif.body, gif.headers["content-type"], svg.status), (values["gif"], "image/gif", 400))
        self.assertIn("sandbox", gif.headers["content-security-policy"])

    def test_a_queue_shows_its_jobs_by_name_and_state(self):
        past, future = "1700000000000", "9000000000000"
        states = [(past, "0"), (past, "1L"), (future, "0"), (future, "2"), (future, "3"), (future, "1L")]
        node.put("dev", [("mail", f"~job/{due}/{at:013x}/{tries}/<b>{at}", b"") for at, (due, tries) in enumerate(states)])
        node.put("dev", [("mail", "~job/none", b""), ("failed", f"~job/{past}/{0:013x}/0/x", b""), ("no queue", "a", b"")])

        def counts(**query):
            page = operator.get(page_path("/browse", bucket="dev", **query)).text
            return page, re.findall(r"<dt>(\w+)</dt><dd><strong>(\w+)", page)

        page, stats = counts(pk="mail", dead="failed")
        self.assertEqual(stats, [("Due", "2"), ("Delayed", "3"), ("Leased", "1"), ("Dead", "1")])
        self.assertIn('the oldest <time datetime="2023-11-14T22:13:20Z"', page)
        self.assertIn('>&lt;b&gt;5</a> <span class="badge neutral">leased', page.replace("<bdi>", "").replace("</bdi>", ""))
        self.assertEqual((counts(pk="mail")[1][3], counts(pk="no queue")[1]), (("Dead", "unknown"), []))

    def test_the_receipts_of_local_copies_are_shown_only_on_request(self):
        node.put("dev", [("synced", "milk", b"x"), ("synced", "~copy/0f", b"{}"), ("synced-empty", "~copy/0f", b"{}")])
        page = operator.get(page_path("/browse", bucket="dev", pk="synced")).text
        self.assertEqual(("milk" in page, "~copy/" in page), (True, False))
        page = operator.get(page_path("/browse", bucket="dev", pk="synced", prefix="~copy/")).text
        self.assertEqual(page.count("receipt of a local copy"), 1)
        page = operator.get(page_path("/browse", bucket="dev", prefix="synced")).text
        self.assertEqual(('<td class="num">1</td>' in page, "synced-empty" in page), (True, False))

    def test_a_search_that_finds_nothing_ends_and_can_be_continued(self):
        node.put("dev", [("haystack", f"{number:05}", b"v") for number in range(17_000)] + [("haystack", "16999", b"needle")])
        first = operator.get(page_path("/browse", bucket="dev", pk="haystack", conflicts=1))
        self.assertIn("No matches so far", first.text)
        self.assertIn("2 siblings", operator.get(first.link("Next")).text)

    def test_no_page_exceeds_100_kb(self):
        """Also prints the time that the server took for each page."""
        crowded = Node(self.addCleanup)
        bucket, long = crowded.bucket("heavy"), "\x01" * 1000
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            names = (f"{number:063}" for number in range(int(os.environ.get("TROUPE_TEST_BUCKETS", 300))))
            list(pool.map(lambda name: crowded.admin("CreateBucket", {"globalAlias": name}), names))
        crowded.put("heavy", [("siblings", "s", b'"<\x01' * 300 + b"%d" % number) for number in range(200)])
        crowded.put("heavy", [(long, f"{long}{number}", b"<" * 500) for number in range(60)] + [(f"{long}{number}", "s", b"v") for number in range(60)])
        crowded.put("heavy", [("large", "json", b"[" + b"[1]," * 200_000 + b"1]")] + [("keys", key, HOSTILE_VALUE) for key in HOSTILE_KEYS])
        crowded.put("heavy", [(long, long, b"\x01" * 5000 + b"%d" % number) for number in range(9)])
        repeated = ",".join(f'"{"<" * 60}{number % 20}":"{"<" * 300}"' for number in range(80))
        for sibling in range(5):
            crowded.put("heavy", [(pk, f"{long}{number}", f'{{{repeated},"n":{sibling}}}'.encode()) for pk in ["records", "\x01/" * 500] for number in range(3)])
        for number in range(100):
            crowded.k2v("SEARCH", "heavy", [{"partitionKey": "p"}], prefix=f"{long[:500]}{number}")
        session = Session(crowded)
        pages = [page_path(path) for path in ["", "/layout", "/buckets", "/browse", "/keys", "/activity"]]
        pages += [page_path("/bucket", id=bucket), page_path("/key", id=crowded.key[0]), page_path("/browse", bucket="heavy")]
        pages += [page_path("/browse", bucket="heavy", pk=pk) for pk in ["siblings", "large", "keys", long, "records", "\x01/" * 500]]
        pages += [session.get(pages[-1]).link("Next"), page_path("/browse", bucket="heavy", prefix="\x01/" * 499)]
        pages += [page_path("/item", bucket="heavy", pk=pk, sk=sk) for pk, sk in [("siblings", "s"), ("large", "json"), (long, long)]]
        crowded.put("heavy", [(long, "edited", b"x" * 40_000), ("large", "edited", b"x" * 54_000)])
        for pk, sk in [("siblings", "s"), ("large", "json"), (long, long), (long, "edited"), ("large", "edited")]:
            item = session.get(page_path("/item", bucket="heavy", pk=pk, sk=sk))
            pages += [item.link("Show all"), f"{item.link('Show all')}&at=900000", item.link("Edit") or item.link("Merge from this")]
        print()
        for path in pages:
            with self.subTest(path[:60]):
                page = session.get(path)
                print(f"{len(page.body):7} bytes {page.headers['server-timing'].split('=')[1]:>7} ms  {path[:60]}")
                self.assertEqual(page.status, 200)
                self.assertLessEqual(len(page.body), 100_000)

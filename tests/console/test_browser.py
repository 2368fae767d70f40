"""Tests the console in Chromium, with and without JavaScript. Like a screen reader, it finds elements by
role and name.
"""

import json
import os
import re
import subprocess
import unittest

import chromium
from axe_playwright_python.sync_playwright import Axe
from harness import HOSTILE_FIELDS, HOSTILE_KEYS, HOSTILE_VALUE, Node, connected_nodes, page_path, until
from playwright.sync_api import expect


def setUpModule():
    global node, browser
    node, browser = Node(unittest.addModuleCleanup), chromium.launch(unittest.addModuleCleanup)


class InBrowser(unittest.TestCase):
    """Fails a test in which a script fails, the content policy is violated, or anything is loaded from elsewhere."""

    has_script = True

    def sign_in(self, at):
        context, self.node, problems = browser.new_context(java_script_enabled=self.has_script), at, []
        self.addCleanup(lambda: self.assertEqual(problems, []))
        self.addCleanup(context.close)
        context.on("weberror", lambda error: problems.append(error.error))
        context.on("dialog", lambda dialog: (problems.append(dialog.message), dialog.dismiss()))
        context.on("console", lambda message: "Content Security Policy" in message.text and problems.append(message.text))
        context.on("request", lambda request: request.url.startswith(at.origin + "/console") or problems.append(request.url))
        if self.has_script:
            self.page = chromium.signed_in(context, at)
        else:
            self.page = context.new_page()
            self.page.goto(at.link())
            self.press("Open the console")
        self.sees("Overview")

    def visit(self, path, **query):
        self.page.goto(self.node.origin + page_path(path, **query))

    def press(self, name):
        self.page.get_by_role("button", name=name, exact=True).click()

    def follow(self, name):
        with self.page.expect_navigation():
            self.page.get_by_role("link", name=name, exact=True).first.click()

    def submit(self, name):
        with self.page.expect_navigation():
            self.press(name)

    def reveal(self, name, within=None):
        (within or self.page).locator("summary", has_text=name).click()

    def fill(self, label, text):
        self.page.get_by_role("textbox", name=label).or_(self.page.get_by_role("combobox", name=label)).fill(text)

    def sees(self, text):
        expect(self.page.get_by_role("main")).to_contain_text(text)

    def table(self):
        """The texts of the cells, row by row, with the headings."""
        rows = self.page.get_by_role("row").evaluate_all("rows => rows.map(row => [...row.cells].map(cell => cell.innerText))")
        return [[" ".join(cell.split()) for cell in row] for row in rows]


class Searching(InBrowser):
    def test_a_search_continues_by_itself_and_can_be_stopped(self):
        self.sign_in(node)
        node.bucket("photos")
        node.put("photos", [(f"u/ann/{n % 2}", f"{n:03}", b'{"tags": ["kids"]}') for n in range(130)])
        self.visit("/browse", bucket="photos", prefix="u/")
        self.follow("Search")
        self.fill("JSON field", "tags=kids")

        held = []
        self.page.route("**/*from_pk*", lambda route: held.append(route))
        self.submit("Search")
        self.press("Stop")
        matches = self.page.locator("#matches a[href*='/item']")
        expect(matches).to_have_count(50)

        self.page.unroute("**/*from_pk*")
        self.press("Continue")
        self.sees("The search is complete.")
        expect(matches).to_have_count(130)


class WithScript(InBrowser):
    def setUp(self):
        self.sign_in(node)
        self.name = f"{type(self).__name__}-{self._testMethodName[5:40]}".lower().replace("_", "-").strip("-")

    def test_a_key_is_made_granted_restricted_expired_and_revoked(self):
        self.follow("Buckets")
        self.reveal("New bucket")
        self.page.get_by_role("textbox", name="Name", exact=True).fill(self.name)
        self.submit("Create bucket")
        self.follow("Keys")
        self.reveal("New key")
        self.page.get_by_role("textbox", name="Name", exact=True).fill(self.name)
        self.submit("Create key")
        key = re.findall(r"ACCESS_KEY\w*=(\w+)", self.page.get_by_role("status").locator("pre").inner_text())
        write = lambda pk: node.k2v("POST", self.name, [{"pk": pk, "sk": "s", "v": ""}], key).status
        self.assertEqual(write("u/ann"), 403)

        self.reveal("Grant or restrict")
        self.fill("Bucket name or id", self.name)
        self.fill("Only this partition", "u/")
        self.submit("Grant")
        self.sees("write only u/")
        self.assertEqual((write("u/ann"), write("other")), (204, 403))

        for expiry, status in [("2020-01-01T00:00:00Z", 403), ("30d", 204)]:
            self.reveal("Edit name or expiry")
            self.fill("Expires", expiry)
            self.submit("Save")
            self.assertEqual(write("u/ann"), status)

        self.reveal("Revoke")
        self.submit("Revoke selected")
        self.assertEqual(write("u/ann"), 403)
        self.reveal("Delete")
        self.submit("Delete key")
        self.assertNotIn(key[0], node.command("key", "list"))

    def test_a_late_edit_is_refused_and_siblings_are_merged(self):
        item = dict(bucket="dev", pk=self.name, sk="ann")
        self.visit("/item/new", bucket="dev")
        self.fill("Partition key", self.name)
        self.fill("Sort key", "ann")
        self.fill("Value", "\n2 apples\n")
        self.submit("Save")
        self.follow("Edit")
        self.submit("Save")
        self.assertEqual(node.item(**item)["values"], [b"\n2 apples\n"])

        self.follow("Edit")
        node.put("dev", [(self.name, "ann", b"1 pear")], ct=node.item(**item)["ct"])
        self.fill("Value", "3 apples")
        self.page.get_by_role("button", name="Save").click()
        self.sees("Nothing was changed")
        self.assertEqual(node.item(**item)["values"], [b"1 pear"])

        node.put("dev", [(self.name, "ann", b"3 apples")])
        self.visit("/item", **item)
        self.sees("2 concurrent values")
        self.assertEqual(sorted(self.page.locator(".values pre").all_inner_texts()), ["1 pear", "3 apples"])

        self.follow("Merge from this")
        self.fill("Value", "3 apples, 1 pear")
        self.fill("Expires", "2100-01-01T00:00:00Z")
        self.submit("Replace all 2 siblings")
        self.sees("expires in")
        merged = node.item(**item)
        self.assertEqual((merged["values"], merged["expires"]), ([b"3 apples, 1 pear"], [4102444800]))

        self.reveal("Delete")
        self.submit("Delete item")
        self.sees("Deleted or expired")
        self.assertEqual(node.item(**item)["values"], [])

    def test_unedited_json_keeps_its_bytes_and_invalid_json_needs_a_confirmation(self):
        item, value = dict(bucket="dev", pk=self.name, sk="ann"), b'{"b":1.10,"a":[]}'
        node.put("dev", [(self.name, "ann", value)])
        self.visit("/item", **item)
        self.follow("Edit")
        editor = self.page.url
        self.submit("Save")
        self.page.goto(editor)
        self.fill("Value", '{"b": 2,}')
        self.press("Save")
        expect(self.page.get_by_role("alert")).to_contain_text("line 1 column 9")
        self.assertEqual(node.item(**item)["values"], [value])

        # Without the script, the error is a page of its own.
        if not self.has_script:
            self.page.goto(editor)
            self.fill("Value", '{"b": 2,}')
        self.page.get_by_role("checkbox", name="not valid JSON").check()
        self.submit("Save")
        self.assertEqual(node.item(**item)["values"], [b'{"b": 2,}'])

    def test_hostile_keys_and_values_are_shown_and_survive_an_edit(self):
        pk, values = "line\nend" + self.name, [HOSTILE_VALUE, b"a\r\nb", b"\xff\0"]
        items = [(pk, key, values[at % 3]) for at, key in enumerate(sorted(HOSTILE_KEYS))]
        node.put("dev", items)
        self.visit("/browse", bucket="dev", pk=pk)
        self.sees(r"invoice\u{202e}fdp.exe")
        self.sees("<img src=x onerror=alert(1)>")
        self.page.get_by_role("textbox", name="Prefix").press("Enter")
        self.page.wait_for_url("**pk_hex*")
        for at, (_, key, value) in enumerate(items[:4]):
            self.visit("/browse", bucket="dev", pk=pk)
            self.page.locator("tbody a").nth(at).click()
            before = node.item("dev", pk, key)["ct"]
            self.follow("Edit")
            self.submit("Save")
            after = node.item("dev", pk, key)
            self.assertEqual(after["values"], [value])
            self.assertNotEqual(after["ct"], before)

    def test_users_are_signed_out_from_activity_one_by_one(self):
        node.bucket(self.name)
        hostile = "<img src=x onerror=alert(1)>\u202e &=+"
        # The first subject is spelled like the prefix, and shares its own prefix with the last.
        users = [dict(subject=hostile, prefix="g/"), dict(prefix=hostile), dict(allPartitions=True), dict(subject="ann", prefix="g/")]
        read = lambda user: node.k2v("SEARCH", self.name, [{"partitionKey": user.get("prefix", "any")}], **user).status
        for at, user in enumerate(users[:3]):
            # The request asks for another bucket than that of its credentials.
            refusal = node.k2v("SEARCH", "dev", [], bucket=self.name, **user)
            self.visit("/activity", q=json.loads(refusal.body)["requestId"])
            self.reveal("Sign out")
            self.sees(["for the subject <img", "for the prefix <img", "for all partitions"][at])
            self.assertEqual(read(user), 200)
            self.submit("Sign out user")
            self.sees("The user has been signed out")
            self.assertEqual(list(map(read, users)), [403] * (at + 1) + [200] * (3 - at))


class WithoutScript(WithScript):
    has_script = False


class Browsing(InBrowser):
    def setUp(self):
        self.sign_in(node)
        self.name = self._testMethodName[5:40].replace("_", "-").strip("-")

    def test_fields_are_columns_and_nothing_odd_is_hidden_or_rounded(self):
        long = "123456789012345678901234567890123456789012345678901234567890.10"
        values = [
            ("a", b'{"what": "tea", "cents": 9007199254740993}'),
            ("b", b'{"cents": %s, "what": "7"}' % long.encode()),
            ("c", b'{"what": "phone", "cents": 1}'),
            ("c", b'{"what": "laptop", "cents": 2}'),
            ("d", b'{"what": [1.0, null], "cents": 1, "cents": 1e999}'),
            ("e", b'{"what": "cut'),
            ("f", b"\xff\0"),
            ("g", b"{}"),
            ("h", b'{"what": "kept"}'),
            ("h", None),
        ]
        for key, value in values:
            node.put("dev", [(self.name, key, value)])
        self.visit("/browse", bucket="dev", pk=self.name)
        expected = [
            ["Sort key", "what", "cents"],
            ["a", "tea", "9007199254740993"],
            ["b", '"7"', long],
            ["c 2 siblings", "phone", "1"],
            ["laptop", "2"],
            ["d", "[1.0, null]", "1 1e999 field occurs 2 times"],
            ["e", '{"what": "cut'],
            ["f", "ff 00"],
            ["g", "{}"],
            ["h 2 siblings", "kept", ""],
            ["deleted"],
        ]
        self.assertEqual([row[:-1] for row in self.table()], expected)
        is_clipped = "data => data.scrollWidth > data.clientWidth || data.offsetWidth > data.parentElement.clientWidth"
        self.assertFalse(self.page.get_by_text(long).evaluate(is_clipped))

        self.follow("Raw")
        self.assertEqual([row[-2] for row in self.table()[:6]], ["Value", *(value.decode() for _, value in values[:5])])
        self.fill("Prefix", "a")
        with self.page.expect_navigation(url="**prefix=a&start=*"):
            self.page.get_by_role("textbox", name="Prefix").press("Enter")
        self.assertEqual([row[:-1] for row in self.table()], [["Sort key", "Value"], ["a", values[0][1].decode()]])
        self.follow("Columns")
        self.assertEqual([row[:-1] for row in self.table()], expected[:2])

    def test_hostile_field_names_are_only_headings_and_their_number_is_bounded(self):
        hostile = {name: HOSTILE_VALUE.decode() for name in HOSTILE_FIELDS}
        crowded = {"x" * 1000: 0} | {f"f{number}": number for number in range(5000)}
        node.put("dev", [(self.name, key, json.dumps(value).encode()) for key, value in [("a", crowded), ("b", hostile), ("c", hostile)]])
        self.visit("/browse", bucket="dev", pk=self.name)
        headings, first, second, _ = self.table()
        shown = [*HOSTILE_FIELDS[:4], r"a\u{202e}b", "no name", "␣Size", r"a\0\n"]
        self.assertEqual(headings, ["Sort key", "f0", "f1", "f2", "f3", *shown, "Size"])
        self.assertEqual(first[:5], ["a", "0 4,997 more fields", "1", "2", "3"])
        self.assertEqual(second[5:-1], list(hostile.values()))

    def test_partition_keys_fold_at_slashes_and_lead_back_up(self):
        node.bucket(self.name)
        hostile = HOSTILE_KEYS[0]
        keys = ["g", "g/", "g//x", f"g/{hostile}/ann", f"g/{hostile}/bob", "g/a\r\n/x", "g0"]
        node.put(self.name, [(key, "s", b"v") for key in keys])
        listed = lambda: [row[:3] for row in self.table()[1:]]
        self.visit("/browse", bucket=self.name)
        self.assertEqual(listed(), [["g", "", "1"], ["g/", "5", "5"], ["g0", "", "1"]])
        self.follow("g/")
        inside = [["g/", "", "1"], ["/", "1", "1"], [f"{hostile}/", "2", "2"], [r"a\r\n/", "1", "1"]]
        self.assertEqual(listed(), inside)
        self.follow(f"{hostile}/")
        self.follow("bob")
        expect(self.page.get_by_role("heading", level=1)).to_have_text(f"g/{hostile}/bob")
        self.follow("g")
        self.assertEqual(listed(), inside)
        self.page.locator("tbody a").last.click()
        self.follow("x")
        self.assertEqual(listed(), [["s", "v", "1 B"]])


class Script(InBrowser):
    def setUp(self):
        self.sign_in(node)

    def test_changes_appear_and_a_filter_applies_without_a_new_page(self):
        node.put("dev", [("live", "apple", b"red")])
        self.visit("/browse", bucket="dev", pk="live")
        self.page.evaluate("window.isSamePage = true")
        node.put("dev", [("live", "pear", b"yellow")])
        self.sees("yellow")
        self.page.keyboard.type("/pe")
        expect(self.page.locator("tbody tr")).to_have_text([re.compile("pear")])
        node.put("dev", [("live", "peach", b"orange"), ("live", "plum", b"blue")])
        expect(self.page.locator("tbody tr")).to_have_text([re.compile("peach"), re.compile("pear")])
        self.assertTrue(self.page.evaluate("window.isSamePage"))

    def test_a_change_leaves_the_columns_where_they_were_scrolled_to(self):
        record = lambda text: json.dumps({f"field {number}": text for number in range(12)}).encode()
        node.put("dev", [("scrolled", "a", record("a text that needs some room"))])
        self.visit("/browse", bucket="dev", pk="scrolled")
        self.page.locator(".scrolls").evaluate("table => table.scrollTo({ left: 200 })")
        node.put("dev", [("scrolled", "b", record("new"))])
        self.sees("new")
        self.assertEqual(self.page.locator(".scrolls").evaluate("table => table.scrollLeft"), 200)

    def test_the_keyboard_suffices_and_a_refused_form_keeps_its_input(self):
        self.visit("/buckets")
        for key in ["Tab", "Enter", "Tab", "Enter"]:
            self.page.keyboard.press(key)
        name = self.page.get_by_role("textbox", name="Name", exact=True)
        expect(name).to_be_focused()
        self.page.keyboard.type("Not a name\n")
        expect(self.page.get_by_role("alert")).to_be_visible()
        expect(name).to_have_value("Not a name")
        self.page.keyboard.press("Escape")
        expect(name).to_be_hidden()
        expect(self.page.locator("summary")).to_be_focused()

    def test_the_copied_commands_read_the_item(self):
        variables = dict(re.findall(r"export (\w+)='?([^\s']+)", node.log.read_text()))
        one = variables["K2V_ENDPOINT"]
        three = ",".join([one] * 3)
        for key, endpoints in [("plain", one), ("listed", three), ("it's $(x) ع\n\u202e", three)]:
            variables["K2V_ENDPOINT"] = endpoints
            node.put("dev", [(key, key, b"found")])
            for path, query in [("/item", {"sk": key}), ("/browse", {"prefix": key[:2]})]:
                self.visit(path, bucket="dev", pk=key, **query)
                for shell, snippet in zip(["bash", "bash", "python3"], self.page.locator(".snippets pre").all_text_contents(), strict=True):
                    output = subprocess.run([shell, "-c", snippet], env=os.environ | variables, capture_output=True, text=True)
                    self.assertRegex(output.stdout, "found|Zm91bmQ=", f"{snippet}\n{output.stderr}")

    def test_every_page_is_accessible_and_fits_a_phone(self):
        bucket = node.bucket("shown")
        node.put("shown", [("p", key, HOSTILE_VALUE) for key in HOSTILE_KEYS] + [("p", "s", b'{"a":[1,"b"]}'), ("p", "s", b"\0")])
        node.put("shown", [("p", "t", json.dumps(dict.fromkeys(HOSTILE_FIELDS, 10**70)).encode()), ("f/g/h", "s", b"")])
        node.k2v("SEARCH", "shown", [{"partitionKey": "p"}], prefix="g/", subject="s" * 256)
        node.k2v("POST", "shown", [], key=(node.key[0], "wrong"))
        pages = [(path, {}) for path in ["", "/layout", "/buckets", "/keys", "/activity", "/login"]]
        pages += [("/bucket", dict(id=bucket)), ("/key", dict(id=node.key[0])), ("/browse", dict(bucket="shown", pk="p"))]
        pages += [("/browse", dict(bucket="shown", prefix="f/"))]
        for path, query in [*pages, ("/item", dict(bucket="shown", pk="p", sk="s", edit="new"))]:
            self.visit(path, **query)
            for scheme, width in [("light", 1440), ("dark", 360)]:
                with self.subTest(path=path, scheme=scheme):
                    self.page.emulate_media(color_scheme=scheme)
                    self.page.set_viewport_size({"width": width, "height": 900})
                    self.assertLessEqual(self.page.evaluate("document.documentElement.scrollWidth"), width)
                    results = Axe().run(self.page)
                    self.assertEqual(results.violations_count, 0, results.generate_report())


class Cluster(InBrowser):
    def test_a_layout_is_staged_applied_and_taken_back_and_a_dead_node_is_explained(self):
        nodes = connected_nodes(self.addCleanup, 3)
        self.sign_in(nodes[0])
        self.sees("Some requests fail")
        self.follow("Layout")
        for member, zone in zip(nodes, ["paris", "lyon", "lille"]):
            self.stage(member, "Assign", zone, "1 GB")
        self.sees("each on 3 of 3 storage node")
        self.submit("Apply version 1")
        until(lambda: nodes[0].admin("GetClusterHealth")["status"] == "healthy", "the cluster is healthy")
        self.follow("Overview")
        self.sees("all its replicas are available")

        nodes[2].kill()
        self.sees("with reduced redundancy")
        expect(self.page.locator(".alarms")).to_contain_text(nodes[2].id[:16])

        self.follow("Layout")
        self.stage(nodes[1], "Edit", "lyon", "2 GB")
        self.reveal("Edit", self.page.get_by_role("row", name=nodes[2].id[:16]))
        self.submit("Stage removal")
        self.sees("These changes cannot be applied")
        self.submit("Discard changes")
        self.reveal("Change replication")
        self.fill("Replication factor", "2")
        self.submit("Stage")
        self.sees("This protects the data less")
        self.press("Apply version 2")
        expect(self.page.get_by_role("alert")).to_contain_text("are down")
        self.page.get_by_role("checkbox", name="even though nodes are down").check()
        self.submit("Apply version 2")
        self.reveal("Cancel change")
        self.submit("Cancel this version")
        layout = nodes[0].admin("GetClusterLayout")
        self.assertEqual((layout["version"], layout["parameters"]["replicationFactor"]), (3, 3))

    def stage(self, member, button, zone, capacity):
        self.reveal(button, self.page.get_by_role("row", name=member.id[:16]))
        self.fill("Zone", zone)
        self.fill("Capacity", capacity)
        self.submit("Stage")

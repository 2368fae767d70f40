"""Tests of `LocalCopy` that need no node. The other tests are in tests/clients/python_js/local_copy."""

import base64
import itertools
import math
import os
import queue
import select
import socket
import sqlite3
import sys
import tempfile
import threading
import unittest
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import troupe_k2v as k2v
from troupe_k2v._copy import stored

KEY = k2v.Credentials("id", "secret")
WAIT_SECONDS_MAX = 30
SECRET = b"SECRET"


class WithoutANode(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.file = self.folder / "copy.db"
        self.silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        self.silent.settimeout(WAIT_SECONDS_MAX)
        self.enterContext(mock.patch("troupe_k2v._limits.COPY_REMOVAL_MAX", WAIT_SECONDS_MAX))

    def open(self, path: Path | str, credentials: Any = KEY, **options: Any) -> k2v.LocalCopy:
        bucket = k2v.Bucket("b", f"http://127.0.0.1:{self.silent.getsockname()[1]}", credentials, timeout=600)
        return self.enterContext(k2v.LocalCopy.open(bucket["p"], path, background=False, **options))

    def sql(self, statement: str) -> list[Any]:
        with closing(sqlite3.connect(self.file, isolation_level=None)) as database:
            return database.execute(statement).fetchall()

    def open_with_secrets(self) -> k2v.LocalCopy:
        """Its values are short and long, and some were replaced or deleted."""
        copy = self.open(self.file)
        copy.set_many({str(length): SECRET * length for length in (1, 100, 1_000, 10_000, 20_000, 30_000)})
        copy.set_many({"20000": "replaced", "30000": k2v.DELETE})
        self.assertTrue(self.files_with_secrets())
        return copy

    def files_with_secrets(self) -> list[Path]:
        return [file for file in self.folder.iterdir() if base64.b64encode(SECRET) in file.read_bytes()]

    def test_a_foreign_database_is_refused_and_unchanged(self) -> None:
        self.sql("CREATE TABLE items (name)")
        before = self.file.read_bytes()
        self.assertRaisesRegex(k2v.InvalidRequest, "another database", self.open, self.file)
        self.assertEqual(self.file.read_bytes(), before)

    @unittest.skipIf(sys.platform == "win32", "a file inherits the access rights of its folder")
    def test_the_files_are_private(self) -> None:
        self.addCleanup(os.umask, os.umask(0))
        self.open(self.file).set("milk", "2 litres")
        self.assertEqual({file.stat().st_mode & 0o777 for file in self.folder.iterdir()}, {0o600})

    @unittest.skipIf(sys.platform == "win32", "there is no limit on the size of files")
    def test_a_full_disk_allows_opening_and_reading(self) -> None:
        import resource

        with self.open(self.file) as copy:
            copy.set("milk", "2 litres")
        self.sql("UPDATE state SET json = json_set(json, '$.health.live', json('true'))")

        usual = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (0, usual[1]))
        try:
            copy = self.open(self.file)
            with self.assertRaises(k2v.K2VError) as caught:
                copy.set("milk", "none")
            self.assertEqual(caught.exception.code, "DeviceFull")
            self.assertEqual(copy.get("milk").text(), "2 litres")
            self.assertFalse(copy.status.live)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, usual)
        copy.set("milk", "none")

    def test_ranges_follow_the_order_of_bytes(self) -> None:
        keys = ["a", "a\0", "a/1", "a\uffff", "a\U0010ffff", "b", "é"]
        copy = self.open(self.file)
        copy.set_many(dict.fromkeys(keys, "x"))
        for prefix, start, end in itertools.product(["", "a", "a/"], keys, keys):
            matching = [key for key in keys if key.startswith(prefix)]
            upwards = copy.entries(prefix=prefix, start=start, end=end)
            downwards = copy.entries(prefix=prefix, start=start, end=end, reverse=True)
            self.assertEqual([*dict(upwards)], [key for key in matching if start <= key < end])
            self.assertEqual([*dict(downwards)], [key for key in matching[::-1] if start >= key > end])

    def test_long_lists_are_whole_and_a_bad_value_sets_nothing(self) -> None:
        keys = [f"{number:03}" for number in range(500)]
        copy = self.open(self.file)
        copy.set_many(dict.fromkeys(keys, "x"))
        self.assertRaises(k2v.InvalidRequest, copy.set_many, {"000": k2v.DELETE, "001": None})
        self.assertEqual([*dict(copy.entries(limit=450))], keys[:450])
        self.assertEqual([item.exists for item in copy.get_many([*keys, "none"])], [True] * 500 + [False])

    def test_erase_spares_tables_that_were_added(self) -> None:
        copy = self.open_with_secrets()
        self.sql("CREATE TABLE own AS SELECT 1")
        copy.erase(discard_unsent=True)
        self.assertEqual(self.files_with_secrets(), [])

        k2v.LocalCopy.erase_all(self.folder)
        self.assertEqual(self.sql("SELECT * FROM own"), [(1,)])
        self.assertEqual(self.open(self.file).entries(), [])

    def test_erasing_removes_a_file_that_is_open_elsewhere(self) -> None:
        self.open(self.file)
        self.open(self.file).erase()
        self.assertEqual([*self.folder.iterdir()], [])

        self.open_with_secrets()
        k2v.LocalCopy.erase_all(self.folder, discard_unsent=True)
        self.assertEqual([*self.folder.iterdir()], [])

    def test_a_file_that_is_never_closed_is_emptied_and_the_next_call_removes_it(self) -> None:
        self.open_with_secrets().close()
        with self.file.open("rb") as held, mock.patch("troupe_k2v._limits.COPY_REMOVAL_MAX", 0):
            k2v.LocalCopy.erase_all(self.folder, discard_unsent=True)
            self.assertFalse(base64.b64encode(SECRET) in held.read())

        k2v.LocalCopy.erase_all(self.folder)
        self.assertEqual([*self.folder.iterdir()], [])

    def test_a_new_copy_in_an_emptied_file_is_not_removed(self) -> None:
        def close_and_begin_anew() -> None:
            old.close()
            with self.open(self.file) as new:
                new.set("milk", "2 litres")

        old = self.open(self.file)
        stored.erase(old._disk, False, close_and_begin_anew)
        self.assertEqual(self.open(self.file).get("milk").text(), "2 litres")

    def test_erase_all_spares_other_files_and_folders(self) -> None:
        (self.folder / "bob").mkdir()
        (self.folder / "letter.txt").write_text("no database" * 100)
        self.sql("CREATE TABLE state AS SELECT '{}' AS json")
        self.open(self.folder / "bob/notes.db").set("milk", "2 litres")
        self.open(self.folder / "notes.db").set("tea", "green")

        self.assertEqual(k2v.LocalCopy.list_all(self.folder), [k2v.StoredCopy(self.folder / "notes.db", "p", 1)])
        self.assertRaises(k2v.InvalidRequest, k2v.LocalCopy.erase_all, self.folder, discard_unsent="no")
        k2v.LocalCopy.erase_all(self.folder, discard_unsent=True)
        self.assertEqual({file.name for file in self.folder.iterdir()}, {"bob", "letter.txt", "copy.db"})
        self.assertEqual(len(k2v.LocalCopy.list_all(self.folder / "bob")), 1)
        self.assertEqual(k2v.LocalCopy.list_all(self.folder / "nobody"), [])

    def test_erase_all_spares_an_edit_that_is_made_after_its_first_check(self) -> None:
        copy = self.open(self.file)
        listed = k2v.LocalCopy.list_all(self.folder)
        copy.set("milk", "2 litres")
        with mock.patch.object(stored, "list_all", return_value=listed):
            self.assertRaises(k2v.Conflict, k2v.LocalCopy.erase_all, self.folder)
        self.assertEqual(copy.get("milk").text(), "2 litres")

    def test_two_processes_can_sign_out_at_once(self) -> None:
        other = self.open(self.file)
        empty = stored._empty

        def empty_second(*arguments: Any) -> None:
            with mock.patch.object(stored, "_empty", empty), mock.patch("troupe_k2v._limits.COPY_REMOVAL_MAX", 0):
                other.erase()
            empty(*arguments)

        with mock.patch.object(stored, "_empty", empty_second):
            k2v.LocalCopy.erase_all(self.folder)
        self.assertEqual([*self.folder.iterdir()], [])

    def test_the_file_of_another_partition_is_refused(self) -> None:
        self.open(self.file).close()
        other = k2v.Bucket("b", "http://127.0.0.1:1", KEY)["other"]
        self.assertRaisesRegex(k2v.InvalidRequest, "another partition", k2v.LocalCopy.open, other, self.file)

    def test_a_newer_file_is_refused_unchanged_and_can_be_erased(self) -> None:
        running = self.open_with_secrets()
        self.sql("CREATE TABLE troupe_k2v_later AS SELECT * FROM items")
        self.sql("CREATE TABLE own AS SELECT 1")
        self.sql("DROP TABLE items")
        self.sql("UPDATE state SET json = json_set(json_remove(json, '$.health'), '$.version', 99, '$.later', 1)")
        before = self.file.read_bytes()

        self.assertRaisesRegex(k2v.InvalidRequest, "upgrade troupe-k2v|closed", running.set, "milk", "2 litres")
        self.assertEqual(running.status.error and running.status.error.code, "Closed")
        with self.assertRaises(k2v.InvalidRequest) as caught:
            self.open(self.file)
        self.assertEqual(caught.exception.code, "NewerVersion")
        self.assertEqual(k2v.LocalCopy.list_all(self.folder), [k2v.StoredCopy(self.file, "p", 5)])
        self.assertRaises(k2v.Conflict, k2v.LocalCopy.erase_all, self.folder)
        self.assertEqual(self.file.read_bytes(), before)

        k2v.LocalCopy.erase_all(self.folder, discard_unsent=True)
        self.assertEqual(self.files_with_secrets(), [])
        self.assertEqual(self.sql("SELECT * FROM own"), [(1,)])

    def test_an_erased_file_that_is_used_again_is_closed_to_the_old_copy(self) -> None:
        old = self.open(self.file)
        self.sql("UPDATE state SET json = json_set(json, '$.identity', 'of the next copy')")
        self.assertRaisesRegex(k2v.InvalidRequest, "closed or erased", old.set, "milk", "2 litres")
        self.assertEqual(self.sql("SELECT * FROM items"), [])

    @unittest.skipIf(sys.platform == "win32", "an open file cannot be deleted")
    def test_a_copy_whose_file_was_deleted_closes_at_its_next_write(self) -> None:
        for is_replaced in (False, True):
            copy = self.open(self.file)
            copy.set("milk", "2 litres")
            self.file.unlink()
            successor = self.open(self.file) if is_replaced else None

            self.assertRaisesRegex(k2v.InvalidRequest, "closed or erased", copy.set, "milk", "none")
            self.assertEqual(copy.status.error and copy.status.error.code, "Closed")
            self.assertFalse(successor.get("milk").exists if successor else self.file.exists())

    def test_a_damaged_file_is_not_skipped_in_silence(self) -> None:
        self.open(self.file).close()
        self.file.write_bytes(self.file.read_bytes()[:5000])
        self.assertRaisesRegex(k2v.InvalidRequest, "copy.db", k2v.LocalCopy.erase_all, self.folder)

    def test_a_damaged_file_does_not_keep_the_other_copies_on_the_device(self) -> None:
        for name in ("before.db", "copy.db", "later.db"):
            self.open(self.folder / name).close()
        self.file.write_bytes(self.file.read_bytes()[:5000])

        with self.assertRaisesRegex(k2v.InvalidRequest, "copy.db.*Delete the file"):
            k2v.LocalCopy.erase_all(self.folder, discard_unsent=True)
        self.assertEqual([*self.folder.glob("*.db")], [self.file])

    def test_errors_name_the_path_and_a_tilde_is_the_home(self) -> None:
        self.file.write_text("no database" * 100)
        for path in (self.file, self.folder / "missing/copy.db"):
            with self.assertRaises(k2v.InvalidRequest) as caught:
                self.open(path)
            self.assertIn(str(path), str(caught.exception))
        with mock.patch.dict(os.environ, HOME=str(self.folder), USERPROFILE=str(self.folder)):
            self.open("~/home.db")
        self.assertTrue((self.folder / "home.db").exists())

    def test_an_earlier_announcement_does_not_end_the_thread_under_close(self) -> None:
        copy = self.open(self.file)
        disk, announce = copy._disk, copy._disk.on_step
        is_closing = threading.Event()

        def late(keys: set[str] | None) -> None:
            is_closing.set()
            copy._syncer.thread.join(0.5)
            announce(keys)

        copy._syncer._on_change = lambda _: is_closing.wait(WAIT_SECONDS_MAX)
        copy.set("holds up the thread", "x")
        copy.set("is announced while it closes", "x")
        disk.on_step = late
        copy.close()

    def test_sync_raises_denied_even_without_an_end(self) -> None:
        def signed_out() -> k2v.Credentials:
            raise k2v.Denied("signed out")

        copy = self.open(self.file, signed_out)
        for timeout in (WAIT_SECONDS_MAX, math.inf):
            self.assertRaisesRegex(k2v.Denied, "signed out", copy.sync, timeout)

    def test_without_background_a_timeout_ends_the_request(self) -> None:
        copy = self.open(self.file)
        # On a busy machine, the timeout may come before the request.
        for seconds in (1, 4, 16):
            self.assertFalse(copy.sync(seconds))
            if select.select([self.silent], [], [], 1)[0]:
                break

        with self.silent.accept()[0] as connection:
            connection.settimeout(WAIT_SECONDS_MAX)
            while connection.recv(4096):
                pass
        self.silent.settimeout(0.5)
        self.assertRaises(TimeoutError, self.silent.accept)

    def test_sync_in_on_change_raises(self) -> None:
        outcomes: queue.Queue[object] = queue.Queue()

        def on_change(_: object) -> None:
            try:
                outcomes.put(copy.sync(0))
            except k2v.InvalidRequest as error:
                outcomes.put(error)

        copy = self.open(self.file, on_change=on_change)
        copy.set("milk", "2 litres")
        self.assertIsInstance(outcomes.get(timeout=WAIT_SECONDS_MAX), k2v.InvalidRequest)

    def test_the_function_of_update_cannot_use_the_copy(self) -> None:
        copy = self.open(self.file)
        for use in (lambda _: copy.get("tea"), lambda _: copy.close()):
            self.assertRaisesRegex(k2v.InvalidRequest, "must not use the copy", copy.update, "milk", use)
        self.assertEqual(copy.entries(), [])

    def test_a_conflict_recommends_only_what_a_copy_has(self) -> None:
        item = self.open(self.file).get("drink")
        with self.assertRaises(k2v.Conflict) as caught:
            k2v.LocalItem(**{**vars(item), "values": (b"milk", b"tea")}).text()
        self.assertNotIn("resolve", str(caught.exception))

"""Tests of `LocalCopy` that need no node. The other tests are in tests/clients/python_js/local_copy."""

import base64
import importlib.util
import itertools
import json
import math
import os
import queue
import select
import socket
import sqlite3
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import troupe_k2v as k2v
from troupe_k2v._copy.process import native

KEY = k2v.Credentials("id", "secret")
WAIT_SECONDS_MAX = 30
SECRET = b"SECRET"

HAS_MODULE = bool(importlib.util.find_spec("troupe_k2v._copy._native"))

SQL = """
import json, sqlite3, sys
print(json.dumps(sqlite3.connect(sys.argv[1], isolation_level=None).execute(sys.argv[2]).fetchall()))
"""

PROGRAM_START = """
import os, sys, threading, time
import troupe_k2v as k2v
def open_copy(name, **options):
    bucket = k2v.Bucket("b", sys.argv[1], k2v.Credentials("id", "secret"), timeout=600)
    return k2v.LocalCopy.open(bucket["p"], name, **options)
"""


def has_secret(content: bytes) -> bool:
    """A file has unsent values in base64, and other values as they are."""
    return SECRET in content or base64.b64encode(SECRET) in content


@unittest.skipIf(sys.platform == "win32" and not HAS_MODULE, "CI cannot build the native module for Wine")
class WithoutANode(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.file = self.folder / "copy.db"
        self.silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        self.silent.settimeout(WAIT_SECONDS_MAX)
        self.endpoint = f"http://127.0.0.1:{self.silent.getsockname()[1]}"

    def open(self, path: Path | str, credentials: Any = KEY, **options: Any) -> k2v.LocalCopy:
        bucket = k2v.Bucket("b", self.endpoint, credentials, timeout=600)
        return self.enterContext(k2v.LocalCopy.open(bucket["p"], path, **{"background": False, **options}))

    def python(self, *arguments: str) -> str:
        """Runs another interpreter, which must succeed, and returns its output."""
        environment = {**os.environ, "PYTHONPATH": str(Path(k2v.__file__).parents[1])}
        command = [sys.executable, "-B", "-c", *arguments]
        ended = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=120)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended.stdout.strip()

    def program(self, source: str) -> str:
        return self.python(PROGRAM_START + textwrap.dedent(source), self.endpoint)

    def sql(self, statement: str) -> list[Any]:
        return [tuple(row) for row in json.loads(self.python(SQL, str(self.file), statement))]

    def open_with_secrets(self) -> k2v.LocalCopy:
        """Its values are short and long, and some were replaced or deleted."""
        copy = self.open(self.file)
        copy.set_many({str(length): SECRET * length for length in (1, 100, 1_000, 10_000, 20_000, 30_000)})
        copy.set_many({"20000": "replaced", "30000": k2v.DELETE})
        self.assertTrue(self.files_with_secrets())
        return copy

    def files_with_secrets(self) -> list[Path]:
        return [file for file in self.folder.iterdir() if has_secret(file.read_bytes())]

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
        with self.file.open("rb") as held:
            k2v.LocalCopy.erase_all(self.folder, discard_unsent=True)
            self.assertFalse(has_secret(held.read()))

        k2v.LocalCopy.erase_all(self.folder)
        self.assertEqual([*self.folder.iterdir()], [])

    def test_a_new_copy_in_an_emptied_file_is_not_removed(self) -> None:
        old = self.open(self.file)
        # These are the two halves of `erase`.
        old._handle.erase(False)
        old.close()
        with self.open(self.file) as new:
            new.set("milk", "2 litres")
        native.remove_erased(self.file)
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
        def change(_: object) -> str:
            # The first check can read the file during this transaction, but erasing must wait for its end.
            erasing.append(threads.submit(k2v.LocalCopy.erase_all, self.folder))
            time.sleep(0.2)
            return "2 litres"

        erasing: list[Any] = []
        threads = self.enterContext(ThreadPoolExecutor())
        copy = self.open(self.file)
        copy.update("milk", change)
        self.assertRaises(k2v.Conflict, erasing[0].result)
        self.assertEqual(copy.get("milk").text(), "2 litres")

    def test_two_processes_can_sign_out_at_once(self) -> None:
        threads = self.enterContext(ThreadPoolExecutor())
        for _ in range(10):
            self.open(self.file).close()
            list(threads.map(k2v.LocalCopy.erase_all, [self.folder] * 3))
            self.assertEqual([*self.folder.iterdir()], [])

    def test_the_file_of_another_partition_is_refused(self) -> None:
        self.open(self.file).close()
        other = k2v.Bucket("b", "http://127.0.0.1:1", KEY)["other"]
        self.assertRaisesRegex(k2v.InvalidRequest, "another partition", k2v.LocalCopy.open, other, self.file)

    def test_a_newer_file_is_refused_unchanged_and_can_be_erased(self) -> None:
        running = self.open_with_secrets()
        self.sql("CREATE TABLE troupe_k2v_later AS SELECT * FROM troupe_k2v_items")
        self.sql("CREATE TABLE own AS SELECT 1")
        self.sql("DROP TABLE troupe_k2v_items")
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
        self.assertEqual(self.sql("SELECT * FROM troupe_k2v_items"), [])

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

    def test_close_waits_for_a_slow_listener_which_hears_of_every_edit(self) -> None:
        def on_change(keys: set[str] | None) -> None:
            is_listening.set()
            time.sleep(0.1)
            heard.update(keys or ())

        heard: set[str] = set()
        is_listening = threading.Event()
        copy = self.open(self.file, on_change=on_change)
        copy.set("holds up the thread", "x")
        is_listening.wait(WAIT_SECONDS_MAX)
        copy.set("is announced while it closes", "x")
        copy.close()
        self.assertEqual(heard, {"holds up the thread", "is announced while it closes"})

    def test_no_exception_of_a_callback_ends_the_thread(self) -> None:
        def on_change(keys: set[str] | None) -> None:
            if keys:
                heard.put(keys)
                raise next(errors)

        heard: queue.Queue[object] = queue.Queue()
        errors = iter([ValueError(), SystemExit(), KeyboardInterrupt()])
        with self.assertLogs("troupe_k2v") as logs, self.open(self.file, on_change=on_change) as copy:
            for key in "abc":
                copy.set(key, "x")
                self.assertEqual(heard.get(timeout=WAIT_SECONDS_MAX), {key})
        self.assertEqual(len(logs.records), 3)

    def test_an_interrupt_in_merge_reaches_the_caller_and_loses_no_value(self) -> None:
        def merge(*_: object) -> str:
            raise KeyboardInterrupt

        with self.assertLogs("troupe_k2v"), self.open(self.file, merge=merge) as copy:
            seen = copy.get("drink")
            copy.update("drink", lambda _: "tea")
            self.assertRaises(KeyboardInterrupt, copy.set, "drink", "milk", based_on=seen)
            self.assertEqual({*copy.get("drink").values}, {b"tea", b"milk"})

    def test_the_interpreter_exits_while_daemon_threads_are_in_callbacks(self) -> None:
        self.program("""
            def busy(*_):
                entered.release()
                while True:
                    time.sleep(0.0001)

            def merging():
                copy = open_copy("merge.db", merge=busy)
                seen = copy.get("key")
                copy.update("key", lambda _: "theirs")
                copy.set("key", "mine", based_on=seen)

            def editing():
                copy = open_copy("edit.db", on_change=lambda _: copy.status)
                entered.release()
                while True:
                    copy.update("key", lambda item: item.json(0) + 1)

            def updating():
                open_copy("update.db").update("key", busy)

            def indexing():
                copy = open_copy("index.db", indexes={"all": k2v.Index(version=1, keys=busy)})
                copy.set("key", "x")
                copy.index("all").count()

            class SlowExit:
                def __del__(self, sleep=time.sleep):
                    sleep(0.2)

            sys.modules["slow_exit"] = SlowExit()
            entered = threading.Semaphore(0)
            for work in (merging, editing, updating, indexing):
                threading.Thread(target=work, daemon=True).start()
                assert entered.acquire(timeout=60)
        """)
        self.assertEqual(self.open(self.folder / "merge.db").get("key").values, (b"theirs",))
        self.assertFalse(self.open(self.folder / "update.db").get("key").exists)

    def test_a_blocked_callback_does_not_prevent_the_exit(self) -> None:
        self.program("""
            def block(_):
                is_blocked.set()
                threading.Event().wait()

            k2v._limits.COPY_EXIT_WAIT_MAX = 0.1
            is_blocked = threading.Event()
            threading.Thread(target=open_copy("copy.db").update, args=["key", block], daemon=True).start()
            is_blocked.wait()
        """)

    def test_a_blocked_callback_may_wake_while_the_interpreter_exits(self) -> None:
        self.program("""
            def block(*_):
                entered.release()
                gate.acquire()

            def merging():
                copy = open_copy("merge.db", merge=block)
                seen = copy.get("key")
                copy.update("key", lambda _: "theirs")
                copy.set("key", "mine", based_on=seen)

            def updating():
                open_copy("update.db").update("key", block)

            def indexing():
                copy = open_copy("index.db", indexes={"all": k2v.Index(version=1, keys=block)})
                copy.set("key", "x")
                copy.index("all").count()

            class LateWaker:
                def __init__(self, gate):
                    self.gate = gate

                def __del__(self, sleep=time.sleep):
                    for _ in range(3):
                        self.gate.release()
                        sleep(0.1)

            k2v._limits.COPY_EXIT_WAIT_MAX = 0.1
            entered, gate = threading.Semaphore(0), threading.Lock()
            gate.acquire()
            sys.modules["late_waker"] = LateWaker(gate)
            for work in (merging, updating, indexing):
                threading.Thread(target=work, daemon=True).start()
                assert entered.acquire(timeout=60)
        """)
        self.assertEqual(self.open(self.folder / "merge.db").get("key").values, (b"theirs",))
        self.assertFalse(self.open(self.folder / "update.db").get("key").exists)

    @unittest.skipIf(sys.platform == "win32", "there is no fork")
    def test_a_forked_child_finds_the_copy_closed_and_can_open_it_again(self) -> None:
        printed = self.program("""
            def count_up(copy):
                copy.update("count", lambda item: item.json(0) + 1)

            def keep_counting():
                global counted
                while not is_over:
                    count_up(copy)
                    counted += 1
                    time.sleep(0.005)

            copy, counted, is_over = open_copy("copy.db"), 0, False
            counter = threading.Thread(target=keep_counting)
            counter.start()
            for _ in range(5):
                if not os.fork():
                    try:
                        copy.get("count")
                    except k2v.InvalidRequest as error:
                        assert error.code == "Closed"
                        copy.close()
                        with open_copy("copy.db") as own:
                            count_up(own)
                    sys.exit()
                assert os.wait()[1] == 0
            is_over = True
            counter.join()
            print(copy.get("count").json() - counted)
        """)
        self.assertEqual(printed, "5")
        self.assertEqual(self.sql("PRAGMA integrity_check"), [("ok",)])

    @unittest.skipIf(sys.platform == "win32", "the locks of two libraries exclude each other")
    def test_sqlite3_cannot_open_the_file_until_the_copy_is_closed(self) -> None:
        copy = self.open(self.file)
        for name in (self.file, os.fsencode(self.file), f"{self.file.as_uri()}?mode=ro"):
            self.assertRaisesRegex(k2v.InvalidRequest, "could corrupt", sqlite3.connect, name, uri=True)
        for other in (":memory:", "", self.folder / "other.db"):
            sqlite3.connect(other).close()

        copy.close()
        with closing(sqlite3.connect(self.file)) as database:
            self.assertEqual(database.execute("PRAGMA integrity_check").fetchall(), [("ok",)])

    def test_a_suspended_copy_has_no_connection_and_no_lock(self) -> None:
        copy = self.open(self.file, background=True)
        with self.silent.accept()[0] as connection:
            connection.settimeout(WAIT_SECONDS_MAX)
            copy.suspend()
            while connection.recv(4096):
                pass
        self.python(SQL, f"{self.file}-lock", "BEGIN EXCLUSIVE")
        copy.set("milk", "2 litres")

        copy.resume()
        self.enterContext(self.silent.accept()[0])
        copy.network_changed()
        self.enterContext(self.silent.accept()[0])

    def test_a_copy_of_a_prefix_indexes_and_moves_items_between_its_partitions(self) -> None:
        bucket = k2v.Bucket("b", self.endpoint, KEY)
        self.assertRaisesRegex(k2v.InvalidRequest, "separator", bucket.prefix, "u/ann")
        indexes = {"keys": k2v.Index(version=1, keys=lambda item: item.json())}
        copy = self.enterContext(k2v.LocalCopy.open(bucket.prefix("u/"), self.file, background=False, indexes=indexes))
        self.assertRaisesRegex(k2v.InvalidRequest, "choose a partition", copy.get, "key")
        self.assertRaises(k2v.InvalidRequest, copy.partition("elsewhere").set, "key", "x")

        keys = [(None,), (False,), (True,), (-1.5,), (1,), (1, "a"), ("",), ("é",)]
        copy.partition("u/a").set("key", keys[::-1])
        copy.move(("u/a", "key"), ("u/b", "moved"))
        first = copy.index("keys").entries(limit=3)
        entries = first + copy.index("keys").entries(after=first[-1])
        self.assertEqual(repr([entry.key for entry in entries]), repr(keys))
        self.assertEqual({(entry.partition_key, entry.sort_key) for entry in entries}, {("u/b", "moved")})
        self.assertEqual(copy.index("keys").count(prefix=[1]), 2)
        self.assertEqual((copy.partitions(), copy.unsent_keys()), (["u/b"], [("u/b", "moved")]))
        self.assertEqual(k2v.LocalCopy.list_all(self.folder), [k2v.StoredCopy(self.file, "u/", 1, is_prefix=True)])

        for bad in ("text", None, [b"bytes"], [math.nan], [["nested"]], ["\ud800"], [10**400]):
            self.assertRaises(k2v.InvalidRequest, copy.index("keys").count, start=bad)
        self.assertRaises(k2v.InvalidRequest, copy.index("unknown").entries)

    def test_merge_fields_keeps_both_versions_only_if_one_field_has_changed_twice(self) -> None:
        def edit_concurrently(one: dict[str, int], other: dict[str, int]) -> list[object]:
            copy.update("key", lambda _: {"a": 0, "b": 0})
            seen = copy.get("key")
            copy.update("key", lambda _: one)
            copy.set("key", other, based_on=seen)
            return [json.loads(value) for value in copy.get("key").values]

        with self.assertNoLogs("troupe_k2v"), self.open(self.file, merge=k2v.merge_fields) as copy:
            self.assertEqual(edit_concurrently({"a": 1, "b": 0}, {"a": 0, "b": 2}), [{"a": 1, "b": 2}])
            self.assertCountEqual(edit_concurrently({"a": 1}, {"a": 2}), [{"a": 1}, {"a": 2}])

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


if __name__ == "__main__":
    unittest.main()

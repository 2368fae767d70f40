"""Django's suites for every cache and session backend, and the ways to lose data that they leave out."""

import asyncio
import multiprocessing
import os
from http import HTTPStatus
from importlib import import_module

import django
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import cache
from django.core.management import call_command
from django.test import SimpleTestCase, TestCase, override_settings
from troupe_k2v import Bucket
from troupe_k2v.adapters.django import SessionStore, TroupeCache

BACKEND = "troupe_k2v.adapters.django.TroupeCache"

settings.configure(
    ALLOWED_HOSTS=["testserver"],
    CACHES={"default": {"BACKEND": BACKEND}},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django.contrib.sessions", "cache", "sessions_tests"],
    SECRET_KEY="test",
    SESSION_ENGINE="troupe_k2v.adapters.django",
    USE_TZ=False,
)
django.setup()
call_command("migrate", run_syncdb=True, verbosity=0)
cache_suite, session_suite = import_module("cache.tests"), import_module("sessions_tests.tests")


# Without these two caches, Django skips test_cull, test_zero_cull and test_cull_delete_when_store_empty, as it does for
# Redis: there is no MAX_ENTRIES.
@override_settings(CACHES=cache_suite.caches_setting_for_tests(BACKEND=BACKEND, exclude={"cull", "zero_cull"}))
class TestCache(cache_suite.BaseCacheTests, TestCase):
    def test_clear_leaves_sessions_and_other_caches(self):
        others = [TroupeCache("0", {}), TroupeCache("/", {}), TroupeCache("", {"KEY_PREFIX": "0"})]
        session = SessionStore()
        session.create()
        for each in (cache, *others):
            each.set("a", 1)
        cache.clear()
        self.assertEqual([each.get("a") for each in (cache, *others)], [None, 1, 1, 1])
        self.assertTrue(session.exists(session.session_key))

    def test_what_looks_like_a_counter_keeps_its_type(self):
        for value in (1, True, "1", b"1", 1.0, 2**63, HTTPStatus.OK):
            cache.set("a", value)
            self.assertEqual(repr(cache.get("a")), repr(value))

    def test_incr_goes_beyond_64_bits_and_back(self):
        cache.set("n", 2**63 - 1)
        self.assertEqual([cache.incr("n"), cache.decr("n", 2**63), cache.incr("n", 0.5)], [2**63, 0, 0.5])

    def test_tasks_and_forked_processes_lose_no_increment(self):
        async def count():
            await asyncio.gather(*(cache.aincr("n") for _ in range(10)))

        cache.set("n", 0)
        children = [multiprocessing.get_context("fork").Process(target=cache.incr, args=["n"]) for _ in range(3)]
        for child in children:
            child.start()
        asyncio.run(count())
        for child in children:
            child.join()
        self.assertEqual(cache.get("n"), 13)

    def test_a_value_that_is_too_large_leaves_no_stale_one(self):
        large = os.urandom(1 << 20)
        cache.set("a", "stale")
        with self.assertLogs("troupe_k2v"):
            self.assertEqual(cache.set_many({"a": large, "b": 1}), ["a"])
        self.assertEqual(cache.get_or_set("a", large), large)
        self.assertEqual(cache.get_many("ab"), {"b": 1})


class TestSessions(session_suite.SessionTestsMixin, SimpleTestCase):
    backend = SessionStore

    def test_a_slow_request_does_not_undo_a_logout(self):
        self.session["user"] = "ann"
        self.session.save()
        slow = SessionStore(self.session.session_key)
        slow["seen"] = True
        self.session.flush()
        self.assertRaises(UpdateError, slow.save)
        self.assertFalse(slow.exists(slow.session_key))

    def test_a_made_up_cookie_gets_a_new_key(self):
        session = SessionStore("../\0" * 1000)
        session.save()
        self.assertEqual(len(session.session_key), 32)

    def test_no_key_of_the_bucket_is_a_cookie(self):
        with Bucket.from_env() as bucket, self.settings(TROUPE_BUCKET=bucket):
            self.session.create()
            keys = [each.partition_key for each in bucket.partitions(prefix="django-session/")]
        self.assertTrue(keys)
        self.assertNotIn(self.session.session_key, "".join(keys))

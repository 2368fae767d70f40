"""Runs Django's generic suites for cache and session backends, and adds data-loss cases that they omit."""

import asyncio
import multiprocessing
import os
import pickle
import socket
from http import HTTPStatus
from importlib import import_module

import django
import pytest
from conftest import TIME_LIMIT
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.test import SimpleTestCase, TestCase, override_settings
from troupe_k2v import Bucket, InvalidRequest, OutcomeUnknown, Unavailable
from troupe_k2v.adapters import django as adapter
from troupe_k2v.adapters.django import SessionStore, TroupeCache

BACKEND = "troupe_k2v.adapters.django.TroupeCache"
# A busy machine does not keep the usual deadlines.
USUAL_OPTIONS = dict(adapter.CACHE_OPTIONS)
adapter.CACHE_OPTIONS["DEADLINE"] = adapter.DEADLINE = TIME_LIMIT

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


def test_a_call_on_many_keys_is_one_request(requests):
    values = {f"key{n}": n for n in range(50)}
    assert (cache.set_many(values), cache.get_many(values), cache.delete_many(values)) == ([], values, None)
    assert len(requests) == 3


def test_a_full_cache_stores_nothing_and_leaves_no_stale_value(caplog):
    credentials = Bucket.from_env().delegate(
        prefix="django-cache/full/", expires_in=3600, write=True, stored_bytes=20_000
    )
    full, large = TroupeCache("full", {}), os.urandom(100_000)
    with override_settings(TROUPE_BUCKET=Bucket(os.environ["K2V_BUCKET"], os.environ["K2V_ENDPOINT"], credentials)):
        full.set("a", "stale")
        assert full.set_many({"a": large, "b": large}) == ["a", "b"]
        assert (full.get_or_set("a", large), full.add("c", large), full.get_many("abc")) == (large, False, {})
    assert "QuotaExceeded" in caplog.text


def test_a_refused_connection_fails_at_once(monkeypatch):
    """Also after the node has answered, when a bucket of its own would wait for it."""
    bucket, pauses = Bucket.from_env(), []
    with override_settings(TROUPE_BUCKET=bucket):
        cache.set("a", 1)
        monkeypatch.setattr("troupe_k2v._limits.IDLE_MAX", -1)
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: [(socket.AF_INET, 1, 0, "", ("127.0.0.1", 0))])
        monkeypatch.setattr("time.sleep", pauses.append)
        for call in (lambda: cache.set("a", 2), lambda: cache.get("a"), SessionStore().create):
            with pytest.raises(Unavailable, match="no node accepts connections"):
                call()
    assert not pauses


def test_a_frozen_node_costs_a_short_deadline(monkeypatch, faulty):
    monkeypatch.setenv("K2V_ENDPOINT", faulty("silent"))
    monkeypatch.setattr(adapter, "DEADLINE", 0.5)
    usual = TroupeCache("", {"OPTIONS": USUAL_OPTIONS})
    with override_settings(TROUPE_BUCKET=Bucket.from_env()):
        pytest.raises(OutcomeUnknown, usual.set, "a", 1).match("within 2 s")
        pytest.raises(Unavailable, usual.get, "a").match("within 2 s")
        pytest.raises(Unavailable, SessionStore("a" * 32).load).match("within 0.5 s")


def test_a_lost_answer_is_still_retried_within_the_deadline(monkeypatch, faulty):
    cache.set("lost", 0)
    monkeypatch.setenv("K2V_ENDPOINT", faulty("lose"))
    with override_settings(TROUPE_BUCKET=Bucket.from_env()):
        assert cache.incr("lost") == 1


@pytest.mark.parametrize("fault", ["dead", "silent"])
def test_failures_can_be_misses(monkeypatch, faulty, caplog, fault):
    monkeypatch.setenv("K2V_ENDPOINT", faulty(fault))
    lenient = TroupeCache("", {"OPTIONS": {"IGNORE_EXCEPTIONS": True, "DEADLINE": 0.1}})
    with override_settings(TROUPE_BUCKET=Bucket.from_env()):
        assert (lenient.get("a", 7), lenient.get_many("a"), lenient.get_or_set("a", 8)) == (7, {}, 8)
        assert not any([lenient.add("a", 1), lenient.touch("a"), lenient.delete("a"), lenient.has_key("a")])
        assert (lenient.set_many({"a": 1}), lenient.delete_many("a"), lenient.clear()) == (["a"], None, None)
        pytest.raises(ValueError, lenient.incr, "a")
    assert "the cache failed" in caplog.text


def test_a_wrong_setting_is_no_miss():
    pytest.raises(ImproperlyConfigured, TroupeCache, "", {"OPTIONS": {"PASSWORD": ""}}).match("DEADLINE")
    pytest.raises(InvalidRequest, TroupeCache("", {"OPTIONS": {"IGNORE_EXCEPTIONS": True, "DEADLINE": 0}}).get, "a")


def test_a_key_that_may_write_runs_no_code(tmp_path):
    class Attack:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "ran"),)

    items, attacked = Bucket.from_env()["django-cache/attacked//"], TroupeCache("attacked", {})
    items.set("=:1:a", 7)
    assert attacked.get("a") == 7
    for value in (pickle.dumps(Attack()), pickle.dumps(Attack()) + bytes(32), b""):
        items.set("=:1:a", value)
        assert (attacked.get("a"), attacked.get_many("a")) == (None, {})
    assert not (tmp_path / "ran").exists()


def test_a_new_secret_key_keeps_the_cache_only_with_its_fallback():
    cache.set("rotated", "x")
    for fallbacks, value in [([], None), (["test"], "x")]:
        with override_settings(SECRET_KEY="new", SECRET_KEY_FALLBACKS=fallbacks):
            assert cache.get("rotated") == value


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

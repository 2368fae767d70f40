"""Tests that each adapter accepts a connection URL in the same place as its library's built-in backends."""

import asyncio
import os

import pytest
from django.conf import settings
from langgraph.checkpoint.base import empty_checkpoint
from limits.storage import storage_from_string
from troupe_k2v import Bucket
from troupe_k2v.adapters import limits  # noqa: F401  It registers the schemes.
from troupe_k2v.adapters.django import TroupeCache
from troupe_k2v.adapters.langgraph import TroupeSaver


@pytest.fixture
def url(monkeypatch):
    """The cluster's URL, in place of its variables."""
    key_id, secret, hosts = (os.environ[name] for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "K2V_ENDPOINT"))
    monkeypatch.delenv("K2V_ENDPOINT")
    yield (url := f"k2v://{key_id}:{secret}@{hosts.replace('http://', '')}/{os.environ['K2V_BUCKET']}")
    assert not [each for each in Bucket.from_url(url).partitions() if secret in each.partition_key]


def test_django_takes_it_as_the_location(url):
    if not settings.configured:
        settings.configure(SECRET_KEY="test")
    cache = TroupeCache(url, {"KEY_PREFIX": "url", "OPTIONS": {}})
    cache.set("a", 1)
    assert cache.get("a") == 1


def test_limits_takes_it_as_the_storage(url):
    assert storage_from_string(url).incr("url", 600) == 1
    assert asyncio.run(storage_from_string(f"async+{url}").incr("url", 600)) == 2


def test_langgraph_takes_it_as_the_connection_string(url):
    checkpoint = empty_checkpoint()
    with TroupeSaver.from_conn_string(url, name="url") as saver:
        place = saver.put({"configurable": {"thread_id": "1", "checkpoint_ns": ""}}, checkpoint, {}, {})
        assert saver.get(place)["id"] == checkpoint["id"]

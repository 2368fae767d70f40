"""Django's cache and sessions.

    CACHES = {"default": {"BACKEND": "troupe_k2v.adapters.django.TroupeCache"}}
    SESSION_ENGINE = "troupe_k2v.adapters.django"

Both use the `Bucket` in the setting `TROUPE_BUCKET`, or else `Bucket.from_env()`.
"""

import functools
import logging
import pickle
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured
from django.utils.crypto import get_random_string

from .. import NEVER, Bucket, InvalidRequest, Item, Op, Partition, PreconditionFailed
from .._arguments import OMITTED, ExpiresIn, Omitted, check
from .._blocking import as_method
from .._limits import VALUE_YEARS_MAX
from ._namespace import Namespace, digest

# Django makes a cache for each thread or task, and a session store for each request. They share the connections.
_bucket_from_env = functools.cache(Bucket.from_env)
_bucket_from_url = functools.cache(Bucket.from_url)

_read, _write = as_method(Namespace.read), as_method(Namespace.write)
_delete, _clear = as_method(Namespace.delete), as_method(Namespace.clear)


def _in_thread(name: str) -> Callable[..., Any]:
    async def method(self: object, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(getattr(self, name))(*args, **kwargs)

    return method


class TroupeCache(BaseCache):
    """Caches share their items, and a `clear`, only if they have the same `LOCATION` and `KEY_PREFIX`.

    `LOCATION` is a name, or a connection URL.
    """

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._url = None
        if isinstance(location, str) and location.startswith(("k2v://", "k2vs://")):
            self._url, location = location, ""
        if not isinstance(location, str) or ":" in location or params.get("OPTIONS"):
            raise ImproperlyConfigured("TroupeCache takes a name or a URL as LOCATION, and no OPTIONS")
        self._location = location

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        partition, sort_key = self._locate(key, version)
        data = partition.get(sort_key).value()
        return default if data is None else _decode(data)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        named = {key: self.make_and_validate_key(key, version) for key in keys}
        found = zip(named, _read(self._items, named.values()), strict=True)
        return {key: _decode(data) for key, data in found if data is not None}

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self.set_many({key: value}, timeout, version)

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        """Returns the keys whose values are too large. Their older values are deleted, so that none is served."""
        values = {self.make_and_validate_key(key, version): _encode(value) for key, value in data.items()}
        try:
            _write(self._items, values, lambda key, sort_key: _store(sort_key, values[key], self._seconds(timeout)))
            return []
        except InvalidRequest as error:
            if error.status != 413:
                raise
        if len(data) > 1:
            return [key for key, value in data.items() if self.set_many({key: value}, timeout, version)]
        logging.getLogger(__name__).warning("the value of %r is too large to be cached", *data)
        _delete(self._items, values)
        return list(data)

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        partition, sort_key = self._locate(key, version)
        try:
            partition.transact([_store(sort_key, _encode(value), self._seconds(timeout), "absent")])
        except (PreconditionFailed, InvalidRequest) as error:
            if error.status not in (412, 413):
                raise
            return False
        return True

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        partition, sort_key = self._locate(key, version)
        expiry = _expiry(self._seconds(timeout))
        return partition.touch(sort_key, expires_in=expiry) if expiry else bool(partition.delete(sort_key))

    def incr(self, key: str, delta: Any = 1, version: int | None = None) -> Any:
        """Atomic, and keeps the expiry. The cluster adds integers of 64 bits, and this process any other numbers."""

        def add(item: Item) -> bytes:
            if (data := item.value()) is None:
                raise ValueError(f"Key '{key}' not found")
            return _encode(_decode(data) + delta)

        partition, sort_key = self._locate(key, version)
        if _is_counter(delta):
            with suppress(PreconditionFailed):
                return partition.transact([Op.incr(sort_key, delta, condition="exists")])[0].sum
        return _decode(partition.update(sort_key, add))

    def delete(self, key: str, version: int | None = None) -> bool:
        return bool(_delete(self._items, [self.make_and_validate_key(key, version)]))

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        _delete(self._items, [self.make_and_validate_key(key, version) for key in keys])

    def clear(self) -> None:
        _clear(self._items)

    # The base class would go key by key, and its `aincr` reads and then sets, which loses increments.
    aincr, aget_many, aset_many, adelete_many = map(_in_thread, ("incr", "get_many", "set_many", "delete_many"))

    @property
    def _bucket(self) -> Bucket:
        return _bucket_from_url(self._url) if self._url else _bucket()

    @property
    def _items(self) -> Namespace:
        """Not made in `__init__`: every management command makes the caches, also where there are no credentials."""
        return Namespace(self._bucket, "django-cache", self._location, str(self.key_prefix))

    def _locate(self, key: str, version: int | None) -> tuple[Partition, str]:
        partition, sort_key = self._items.locate(self.make_and_validate_key(key, version))
        return self._bucket[partition.key], sort_key

    def _seconds(self, timeout: Any) -> Any:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout


class SessionStore(SessionBase):
    """A session is a partition, named by the hash of its key: listings, logs and backups show no usable cookie."""

    _session_key: str | None

    def exists(self, session_key: str | None) -> bool:
        return session_key is not None and _session(session_key).get("data").exists

    def load(self) -> Any:
        if self.session_key and (text := _session(self.session_key).get("data").text()):
            return self.decode(text)
        # A key that a visitor has made up must not become that of a session.
        self._session_key = None
        return {}

    def create(self) -> None:
        # 165 random bits need no read to see whether they are taken.
        self._session_key = get_random_string(32, VALID_KEY_CHARS)
        self.save(must_create=True)
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        """Raises `UpdateError` if the session has ended since it was loaded, so a slow request cannot undo a logout."""
        data = self._get_session(no_load=must_create)
        if self.session_key is None:
            return self.create()
        op = _store("data", self.encode(data), self.get_expiry_age(), "absent" if must_create else "exists")
        try:
            _session(self.session_key).transact([op])
        except PreconditionFailed as error:
            raise (CreateError if must_create else UpdateError) from error

    def delete(self, session_key: str | None = None) -> None:
        if key := self.session_key if session_key is None else session_key:
            _session(key).delete("data")

    @classmethod
    def clear_expired(cls) -> None:
        """The cluster deletes expired sessions by itself."""


def _bucket() -> Bucket:
    return check("TROUPE_BUCKET", getattr(settings, "TROUPE_BUCKET", None) or _bucket_from_env(), Bucket)


def _session(session_key: str) -> Partition:
    return _bucket()[f"django-session/{digest(session_key)}"]


def _store(sort_key: str, data: bytes | str, seconds: float | None, condition: str | Omitted = OMITTED) -> Op:
    if expiry := _expiry(seconds):
        return Op.set(sort_key, data, condition=condition, expires_in=expiry)
    return Op.delete(sort_key, condition=condition)


def _expiry(seconds: float | None) -> ExpiresIn:
    """Django's timeout as an expiry, or 0 if it is over."""
    return NEVER if seconds is None else max(0, min(seconds, VALUE_YEARS_MAX * 365 * 86_400))


def _is_counter(value: object) -> bool:
    """Not `True` or a member of an `IntEnum`, which must keep their types."""
    return type(value) is int and -(2**63) <= value < 2**63


def _encode(value: Any) -> bytes:
    return b"%d" % value if _is_counter(value) else pickle.dumps(value, protocol=5)


def _decode(data: bytes) -> Any:
    return pickle.loads(data) if data.startswith(pickle.PROTO) else int(data)

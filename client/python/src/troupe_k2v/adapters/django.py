"""Django cache and session backends. Both use the `Bucket` in the setting `TROUPE_BUCKET`, or else
`Bucket.from_env()`.
"""

import functools
import logging
import pickle
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import VALID_KEY_CHARS, CreateError, SessionBase, UpdateError
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured
from django.utils.crypto import constant_time_compare, get_random_string, salted_hmac

from .. import NEVER, Bucket, InvalidRequest, Item, K2VError, Op, Partition, PreconditionFailed
from .._arguments import OMITTED, ExpiresIn, Omitted, check
from .._blocking import as_method
from .._limits import VALUE_YEARS_MAX
from .._secrets import hiding_locals
from . import _in_thread
from ._deadline import DEADLINE, with_deadline
from ._namespace import Namespace, digest, sort_key

CACHE_OPTIONS = {"DEADLINE": 2, "IGNORE_EXCEPTIONS": False}
"""The supported cache `OPTIONS` and their defaults.

`DEADLINE` is the number of seconds that a request may take. With `IGNORE_EXCEPTIONS`, a failure is logged and treated
as a cache miss.
"""

SIGNATURE_BYTES = 32

_MISS = object()

# Django creates a cache per thread or task, and a session store per request. Caching the bucket lets them share
# connections.
_bucket_from_env = functools.cache(Bucket.from_env)
_bucket_from_url = functools.cache(Bucket.from_url)

_read, _write = as_method(Namespace.read), as_method(Namespace.write)
_delete, _clear = as_method(Namespace.delete), as_method(Namespace.clear)


class TroupeCache(BaseCache):
    """A Django cache backend that stores its entries in Troupe.

    `LOCATION` is a name, or a connection URL. Two caches share their entries, and are cleared together, only if they
    have the same `LOCATION` and `KEY_PREFIX`.
    """

    @hiding_locals
    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._url = None
        if isinstance(location, str) and location.startswith(("k2v://", "k2vs://")):
            self._url, location = location, ""
        self._location, self._options = location, {**CACHE_OPTIONS, **params.get("OPTIONS", {})}
        if not isinstance(location, str) or ":" in location or len(self._options) > len(CACHE_OPTIONS):
            rule = f"TroupeCache takes a name or a URL as LOCATION, and as OPTIONS only {' and '.join(CACHE_OPTIONS)}"
            raise ImproperlyConfigured(f"{rule}: set TROUPE_BUCKET")

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        return self.get_many([key], version).get(key, default)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        named = {key: self.make_and_validate_key(key, version) for key in keys}
        with self._failure_as_miss():
            items = zip(named, _read(self._items, named.values()), strict=True)
            found = {key: _decode(item.value() or b"") for key, item in items if item}
            return {key: value for key, value in found.items() if value is not _MISS}
        return {}

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self.set_many({key: value}, timeout, version)

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        """Stores several entries, and returns the keys that were not stored.

        If a value is too large or there is no space for it, the key's old value is deleted.
        """
        values = {self.make_and_validate_key(key, version): _encode(value) for key, value in data.items()}
        with self._failure_as_miss():
            try:
                _write(self._items, values, lambda key, sort_key: _store(sort_key, values[key], self._seconds(timeout)))
                return []
            except K2VError as error:
                if error.status == 413 and len(data) > 1:
                    return [key for key, value in data.items() if self.set_many({key: value}, timeout, version)]
                if _lacks_room(error):
                    _delete(self._items, values)
                raise
        return list(data)

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        op = _store(self._sort_key(key, version), _encode(value), self._seconds(timeout), "absent")
        with self._failure_as_miss(), suppress(PreconditionFailed):
            self._partition.transact([op])
            return True
        return False

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if not (expiry := _expiry(self._seconds(timeout))):
            return self.delete(key, version)
        with self._failure_as_miss():
            return self._partition.touch(self._sort_key(key, version), expires_in=expiry)
        return False

    def incr(self, key: str, delta: Any = 1, version: int | None = None) -> Any:
        """Atomically adds `delta` to a cached number, keeps the entry's expiry, and returns the sum.

        The cluster adds 64-bit integers. Other numbers are added in this process, and written with compare-and-swap.
        """

        def add(item: Item) -> bytes:
            if (value := _decode(item.value() or b"")) is _MISS:
                raise missing
            return _encode(value + delta)

        counter, missing = self._sort_key(key, version), ValueError(f"Key '{key}' not found")
        with self._failure_as_miss():
            if _is_counter(delta):
                with suppress(PreconditionFailed):
                    return self._partition.transact([Op.incr(counter, delta, condition="exists")])[0].sum
            return _decode(self._partition.update(counter, add))
        raise missing

    def delete(self, key: str, version: int | None = None) -> bool:
        with self._failure_as_miss():
            return bool(self._partition.delete(self._sort_key(key, version)))
        return False

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        with self._failure_as_miss():
            _delete(self._items, [self.make_and_validate_key(key, version) for key in keys])

    def clear(self) -> None:
        with self._failure_as_miss():
            _clear(self._items)

    # The base class would process one key at a time, and its `aincr` reads and then sets, which loses increments.
    aincr, aget_many, aset_many, adelete_many = map(_in_thread, ("incr", "get_many", "set_many", "delete_many"))

    @property
    def _bucket(self) -> Bucket:
        deadline = self._options["DEADLINE"]
        return with_deadline(_bucket_from_url(self._url), deadline) if self._url else _bucket(deadline)

    @property
    def _items(self) -> Namespace:
        """The namespace that holds this cache's entries.

        It is not created in `__init__`, because every management command creates the caches, even where there are no
        credentials.
        """
        return Namespace(self._bucket, "django-cache", self._location, str(self.key_prefix))

    @property
    def _partition(self) -> Partition:
        return self._bucket[self._items.partition.key]

    def _sort_key(self, key: str, version: int | None) -> str:
        return sort_key(self.make_and_validate_key(key, version))

    @contextmanager
    def _failure_as_miss(self) -> Iterator[None]:
        try:
            yield
        except K2VError as error:
            is_ignored = self._options["IGNORE_EXCEPTIONS"] and not isinstance(error, InvalidRequest)
            if not (is_ignored or _lacks_room(error)):
                raise
            logging.getLogger(__name__).warning("the cache failed: %s", error)

    def _seconds(self, timeout: Any) -> Any:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout


class SessionStore(SessionBase):
    """A Django session backend that stores each session in its own partition.

    The partition key contains only a hash of the session key, so that listings, logs and backups reveal no usable
    cookie.
    """

    _session_key: str | None

    def exists(self, session_key: str | None) -> bool:
        return session_key is not None and _session(session_key).get("data").exists

    def load(self) -> Any:
        if self.session_key and (text := _session(self.session_key).get("data").text()):
            return self.decode(text)
        # Prevent session fixation: a key that a visitor has made up must not become a session key.
        self._session_key = None
        return {}

    def create(self) -> None:
        # The key has 165 random bits, so there is no need to check first whether it is in use.
        self._session_key = get_random_string(32, VALID_KEY_CHARS)
        self.save(must_create=True)
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        """Saves the session.

        Raises `UpdateError` if the session was deleted or has expired since it was loaded, so that a slow request
        cannot undo a logout.
        """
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
        """Does nothing, because the cluster deletes expired sessions by itself."""


def _bucket(deadline: float) -> Bucket:
    bucket = check("TROUPE_BUCKET", getattr(settings, "TROUPE_BUCKET", None) or _bucket_from_env(), Bucket)
    return with_deadline(bucket, deadline)


def _session(session_key: str) -> Partition:
    return _bucket(DEADLINE)[f"django-session/{digest(session_key)}"]


def _lacks_room(error: K2VError) -> bool:
    return error.status in (413, 507) or error.code == "QuotaExceeded"


def _store(sort_key: str, data: bytes | str, seconds: float | None, condition: str | Omitted = OMITTED) -> Op:
    if expiry := _expiry(seconds):
        return Op.set(sort_key, data, condition=condition, expires_in=expiry)
    return Op.delete(sort_key, condition=condition)


def _expiry(seconds: float | None) -> ExpiresIn:
    """Converts a Django timeout to an `expires_in` argument. Returns `NEVER` for `None`, and 0 if the timeout is not
    positive.
    """
    return NEVER if seconds is None else max(0, min(seconds, VALUE_YEARS_MAX * 365 * 86_400))


def _is_counter(value: object) -> bool:
    """Returns whether `value` is a plain `int` that fits into 64 bits, and is therefore stored as a counter.

    Subclasses such as `bool` and `IntEnum` are excluded, because they must keep their type.
    """
    return type(value) is int and -(2**63) <= value < 2**63


def _encode(value: Any) -> bytes:
    if _is_counter(value):
        return b"%d" % value
    data = pickle.dumps(value, protocol=5)
    return data + _signature(data, settings.SECRET_KEY)


def _decode(stored: bytes) -> Any:
    """Decodes a cached value, which is either a decimal integer or a signed pickle.

    Returns `_MISS` if the signature was not made with this application's secret key, because unpickling can run
    arbitrary code.
    """
    with suppress(ValueError):
        return int(stored)
    data, signature = stored[:-SIGNATURE_BYTES], stored[-SIGNATURE_BYTES:]
    secrets = (settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS)
    is_signed = any(constant_time_compare(signature, _signature(data, secret)) for secret in secrets)
    return pickle.loads(data) if is_signed else _MISS


def _signature(data: bytes, secret: str) -> bytes:
    return bytes(salted_hmac(__name__, data, secret, algorithm="sha256").digest())

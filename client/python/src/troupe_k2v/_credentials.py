"""Supplies a bucket's credentials, which are either fixed or come from a function that is called again to
renew them.
"""

import inspect
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeAlias

from . import _arguments as arguments
from . import _limits as limits
from ._effects import Ask, BackgroundCall, Join, Steps
from ._errors import Denied, InvalidRequest, Unavailable
from ._secrets import hiding_locals
from ._signals import reraise_if_from_handler
from ._signing import Credentials

Provider: TypeAlias = Callable[[], Credentials | Awaitable[Credentials]]


class _OverdueError(Exception):
    """The wait for the credentials function has timed out. A `TimeoutError` could also be the function's own error."""


class CredentialSource:
    """Holds a bucket's current credentials, and renews them by calling the application's credentials function, if any.

    Threads share this object without a lock, because a race can only make the function run one extra time.
    """

    def __init__(self, given: Credentials | Provider, time_limit: float) -> None:
        """`given` is fixed credentials, or a function that returns credentials.

        A call of the function that has not finished after `time_limit` seconds is abandoned, and the function is called
        again.
        """
        self._function = given if callable(given) else None
        self.can_renew = callable(given)
        """Whether the bucket has a credentials function."""
        self._time_limit = time_limit
        self.held = None if callable(given) else arguments.check("credentials", given, Credentials)
        """The current credentials, or `None` if the credentials function must be called first."""
        self._asking: BackgroundCall[object] | None = None
        """The pending call of the credentials function, until some operation receives its result."""
        self._denied_at = -math.inf
        self._is_suspect = False
        """Whether a node rejected the current credentials, and they have not been renewed successfully since."""

    def get(self, timeout: float, *, was_refused: bool = False) -> Steps[Credentials]:
        """Returns the credentials, waiting at most `timeout` seconds for the credentials function if they must be
        fetched.

        Concurrent operations share one call of the function, which keeps running if they time out. After
        `AccessDenied`, only an operation that passes `was_refused` waits for the renewal. Other operations keep using
        the old credentials.
        """
        held = self.held
        if held and not (was_refused and self._is_suspect):
            return held
        try:
            return (yield from self._ask(timeout))
        except Denied:
            self.held = None
            raise
        except _OverdueError:
            raise Unavailable("the credentials function has not returned in time", code="NoCredentials") from None
        except Exception as error:
            reraise_if_from_handler(error)
            raise Unavailable(f"the credentials function has failed: {error!r}", code="NoCredentials") from error

    def get_now(self) -> Credentials:
        """Returns the credentials, calling the credentials function synchronously if there are none.

        Used by methods such as `presign` and `delegate`, which send no request and are therefore not awaited.
        """
        if held := self.held:
            return held
        assert self._function
        return self._keep(self._function())

    def renew(self, ended: Credentials | None) -> bool:
        """Discards the credentials `ended` if they are still current, so that the next request fetches new credentials.

        Returns false, and does nothing, if the bucket has no credentials function.
        """
        if self._function and self.held is ended:
            self.held = None
        return bool(self._function)

    def renew_denied(self, denied: Credentials) -> bool:
        """Records an `AccessDenied`, and returns whether the request should be retried after `get(was_refused=True)`.

        Returns false if there is no credentials function, or if another `AccessDenied` has triggered a renewal within
        `DENIED_RENEWAL_INTERVAL`.
        """
        if self._function and self.held is denied and not self._is_suspect:
            now = time.monotonic()
            if now < self._denied_at + limits.DENIED_RENEWAL_INTERVAL:
                return False
            self._denied_at = now
            self._is_suspect = True
        return bool(self._function)

    def suspect(self) -> bool:
        """Marks the credentials for renewal, but keeps using them until the renewal succeeds.

        Returns false if the bucket has no credentials function.
        """
        self._is_suspect = bool(self._function)
        return self._is_suspect

    def renew_suspect(self) -> Steps[None]:
        """Renews the credentials if they are marked for renewal.

        Ignores a failure of the credentials function, because the next rejected call reports it.
        """
        if self.held:
            with suppress(Denied, Unavailable):
                yield from self.get(self._time_limit, was_refused=True)

    def _ask(self, timeout: float) -> Steps[Credentials]:
        assert self._function
        asking = self._asking
        if not asking or not asking.is_usable():
            asking = self._asking = BackgroundCall(self._time_limit)
            try:
                yield Ask(self._function, asking.future, self._time_limit)
            except BaseException:
                # The function may not have been started.
                self._asking = None
                raise

        try:
            yield Join(asking.future, min(timeout, max(asking.ends_at - time.monotonic(), 0)))
        except TimeoutError as error:
            reraise_if_from_handler(error)
            raise _OverdueError from error

        if self._asking is asking:
            self._asking = None
            return self._keep(asking.future.result())
        # Another operation has already stored this result, and a node may have rejected it since. Do not store it
        # again.
        return self._check(asking.future.result())

    @hiding_locals
    def _keep(self, result: object) -> Credentials:
        self.held = held = self._check(result)
        self._asking = None
        self._is_suspect = False
        return held

    @hiding_locals
    def _check(self, result: object) -> Credentials:
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidRequest(
                "an async credentials function needs an AsyncBucket, and a request before presign or delegate"
            )
        return arguments.check("the result of the credentials function", result, Credentials)

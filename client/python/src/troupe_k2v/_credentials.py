"""A bucket's credentials: fixed ones, or those of a function that is asked again when they have ended."""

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


class CredentialSource:
    """Threads share it without a lock: a race can only make the function run once more."""

    def __init__(self, given: Credentials | Provider, time_limit: float) -> None:
        """If a call of the function has not ended after `time_limit`, it is abandoned and the function is asked again."""
        self._function = given if callable(given) else None
        self._time_limit = time_limit
        self.held = None if callable(given) else arguments.check("credentials", given, Credentials)
        """The credentials, unless the function must be asked first."""
        self._asking: BackgroundCall[object] | None = None
        """The call of the function whose result no operation has received yet."""
        self._denied_at = -math.inf
        self._is_suspect = False
        """Whether the held credentials were refused, and their renewal has not succeeded yet."""

    def get(self, timeout: float, *, was_refused: bool = False) -> Steps[Credentials]:
        """Returns the credentials, and waits for the function for at most `timeout`.

        Concurrent operations share one call of the function, which goes on if they time out. Only an operation that
        `was_refused` waits for a renewal after `AccessDenied`. The others keep using the old credentials.
        """
        held = self.held
        if held and not (was_refused and self._is_suspect):
            return held
        try:
            return (yield from self._ask(timeout))
        except Denied:
            self.held = None
            raise
        except Exception as error:
            reraise_if_from_handler(error)
            raise Unavailable(f"the function for credentials has failed: {error!r}", code="NoCredentials") from error

    def get_now(self) -> Credentials:
        """For the methods that make no request, and are therefore not awaited."""
        if held := self.held:
            return held
        assert self._function
        return self._keep(self._function())

    def renew(self, ended: Credentials | None) -> bool:
        """Has the function asked again, unless these have been replaced already. False if there is no function."""
        if self._function and self.held is ended:
            self.held = None
        return bool(self._function)

    def renew_denied(self, denied: Credentials) -> bool:
        """Notes an `AccessDenied`, and returns whether the request should be repeated after `get(was_refused=True)`.

        Returns false if there is no function, or if another such refusal has just had the credentials renewed.
        """
        if self._function and self.held is denied and not self._is_suspect:
            now = time.monotonic()
            if now < self._denied_at + limits.DENIED_RENEWAL_INTERVAL:
                return False
            self._denied_at = now
            self._is_suspect = True
        return bool(self._function)

    def suspect(self) -> bool:
        """Marks the credentials for renewal, and keeps them until it succeeds. Returns false without a function."""
        self._is_suspect = bool(self._function)
        return self._is_suspect

    def renew_suspect(self) -> Steps[None]:
        """Renews credentials that are marked for renewal. If the function fails, the next refused call reports that."""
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

        yield Join(asking.future, min(timeout, max(asking.ends_at - time.monotonic(), 0)))
        if self._asking is asking:
            self._asking = None
            return self._keep(asking.future.result())
        # Another operation has received the result, and may have had it refused already.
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
                "only a request of an AsyncBucket can await the function for credentials: make one first"
            )
        return arguments.check("the result of the function for credentials", result, Credentials)

"""A bucket's credentials: fixed ones, or those of a function that is asked again when they have ended."""

import inspect
import math
import time
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from . import _arguments as arguments
from . import _limits as limits
from ._effects import Ask, Pause, Steps
from ._errors import Denied, InvalidRequest, Unavailable
from ._secrets import hiding_locals
from ._signals import reraise_if_from_handler
from ._signing import Credentials

Provider: TypeAlias = Callable[[], Credentials | Awaitable[Credentials]]


class CredentialSource:
    """Threads share it without a lock: a race can only make the function run once more."""

    def __init__(self, given: Credentials | Provider) -> None:
        self._function = given if callable(given) else None
        self.held = None if callable(given) else arguments.check("credentials", given, Credentials)
        """The credentials, unless the function must be asked first."""
        self._asked_until = 0.0
        self._denied_at = -math.inf

    def get(self, timeout: float) -> Steps[Credentials]:
        """Concurrent calls share one call of the function, but none waits for longer than `timeout`."""
        ends_at = time.monotonic() + timeout
        while not self.held and time.monotonic() < min(self._asked_until, ends_at):
            yield Pause(limits.CREDENTIALS_PAUSE)
        if held := self.held:
            return held
        assert self._function
        self._asked_until = ends_at
        try:
            return self._keep((yield Ask(self._function, max(ends_at - time.monotonic(), 0))).result())
        except Denied:
            raise
        except Exception as error:
            reraise_if_from_handler(error)
            raise Unavailable(f"there are no credentials: {error!r}", code="NoCredentials") from error
        finally:
            self._asked_until = 0.0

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
        """Like `renew`, after `AccessDenied`. Also false if another such refusal has just had them renewed."""
        if self.held is denied:
            now = time.monotonic()
            if now < self._denied_at + limits.DENIED_RENEWAL_INTERVAL:
                return False
            self._denied_at = now
        return self.renew(denied)

    def forget(self) -> bool:
        """Has the function asked again, because it may grant more by now. False if there is no function."""
        return self.renew(self.held)

    @hiding_locals
    def _keep(self, result: object) -> Credentials:
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidRequest(
                "only a request of an AsyncBucket can await the function for credentials: make one first"
            )
        self.held = held = arguments.check("the result of the function for credentials", result, Credentials)
        return held

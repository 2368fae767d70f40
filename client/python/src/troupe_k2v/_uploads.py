"""Limits the bytes that concurrent uploads have in flight (the *window*) to what the network link can carry.

An upload's timeout, and the minimum rate at which a node requires a body to arrive, assume that the upload gets a fair
share of the link. Without a limit, many uploads on a slow link would all time out together.
"""

import os
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress

from . import _limits as limits
from ._effects import Join, Steps, Watchdog, bounded
from ._errors import Unavailable
from ._signals import reraise_if_from_handler


class Upload:
    """The entry of one call with a large body in an `UploadQueue`."""

    def __init__(self, line: "UploadQueue", size: int) -> None:
        self.line = line
        self.size = size
        self.is_frozen: Watchdog | None = None
        """Checks whether the endpoint of the attempt in flight has stopped responding. `None` if no attempt is in
        flight, or if there is only one endpoint.
        """
        self.goes_first = False
        """Whether the upload rejoins the queue at the front, because it left only to renew rejected credentials."""
        self.at_head = Future[None]()
        """A future that completes when no other upload is queued ahead of this upload."""

    def enter(self, time_left: Callable[[], float]) -> Steps[bool]:
        """Joins the queue, and waits until the upload may start. Returns false if `time_left` reaches zero first.

        The upload at the front of the queue also checks whether the uploads in flight are stuck on a frozen node. They
        cannot check that themselves, because they may be blocked in a `Send`.
        """
        turn = self.line.join(self)
        if turn.done():
            return True
        while not turn.done() and (seconds := time_left()):
            is_at_head = self.at_head.done()
            try:
                yield Join(turn, min(seconds, limits.SILENCE_MAX)) if is_at_head else Join(self.at_head, seconds)
            except TimeoutError as error:
                # Keep waiting, because the progress of other calls may have extended the deadline.
                reraise_if_from_handler(error)
                if is_at_head:
                    with suppress(Unavailable):
                        yield from bounded(self.line.release_frozen(turn), time.monotonic() + time_left(), Unavailable)
        return turn.done() and time_left() > 0

    def leave(self, is_delivered: bool = False) -> None:
        """Removes the upload from the queue, or frees its slot. `is_delivered` means that a node received the whole
        body.
        """
        self.line.remove(self, is_delivered)


class UploadQueue:
    """Queues a bucket's uploads until the window (the limit on bytes in flight) has room.

    All threads and event loops that use the bucket in one process share the queue.
    """

    def __init__(self) -> None:
        self._process = os.getpid()
        # Reentrant, because a signal handler or the garbage collector may end a call at any moment.
        self._lock = threading.RLock()
        self._window = limits.UPLOAD_WINDOW_BYTES_MIN
        self._waiting = OrderedDict[Upload, Future[None]]()
        self._admitted_at: dict[Upload, float] = {}

    @property
    def is_inherited(self) -> bool:
        """Whether the queue was inherited through a fork. The parent's uploads then never finish in this process."""
        return self._process != os.getpid()

    def join(self, upload: Upload) -> Future[None]:
        """Queues `upload`, unless it is already in flight. Returns a future that completes when the upload
        may start.
        """
        turn = Future[None]()
        with self._lock:
            if upload in self._admitted_at:
                turn.set_result(None)
            else:
                upload.at_head = Future()
                self._waiting[upload] = turn
                self._waiting.move_to_end(upload, last=not upload.goes_first)
                upload.goes_first = False
                self._admit_waiting()
        return turn

    def remove(self, upload: Upload, is_delivered: bool) -> None:
        """Removes an upload, and starts queued uploads that now fit. If the upload was in flight, also adjusts the
        limit on bytes in flight.
        """
        if self.is_inherited:
            return
        with self._lock:
            upload.is_frozen = None
            self._waiting.pop(upload, None)
            was_half_full = self._bytes_in_flight() >= self._window // 2
            if (admitted_at := self._admitted_at.pop(upload, None)) is None:
                self._admit_waiting()
                return

            if not is_delivered or time.monotonic() - admitted_at > limits.UPLOAD_TIME_TARGET:
                self._window = max(self._window // 2, limits.UPLOAD_WINDOW_BYTES_MIN)
            elif was_half_full:
                # Grow only if the window was at least half full. A mostly empty window does not show what the link can
                # carry.
                self._window += upload.size
            self._admit_waiting()

    def release_frozen(self, turn: Future[None]) -> Steps[None]:
        """Frees the slots of uploads whose endpoint has stopped responding, until the future `turn` completes.

        The attempts of these uploads keep running. A plain write cannot fail over, and would otherwise block the queued
        uploads until it times out.
        """
        for upload in list(self._admitted_at):
            is_frozen = upload.is_frozen
            # The upload may begin another attempt during the probe.
            if not turn.done() and is_frozen and (yield from is_frozen()) and upload.is_frozen is is_frozen:
                upload.leave()

    def _bytes_in_flight(self) -> int:
        return sum(upload.size for upload in list(self._admitted_at))

    def _admit_waiting(self) -> None:
        while self._bytes_in_flight() < self._window and len(self._admitted_at) < limits.CALLS_MAX and self._waiting:
            upload, turn = self._waiting.popitem(last=False)
            self._admitted_at[upload] = time.monotonic()
            turn.set_result(None)
            self._wake(upload)
        if head := next(iter(self._waiting), None):
            self._wake(head)

    def _wake(self, upload: Upload) -> None:
        if not upload.at_head.done():
            upload.at_head.set_result(None)

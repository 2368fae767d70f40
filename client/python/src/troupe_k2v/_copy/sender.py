"""Sends a local copy's edits to the server, one batch at a time, and completes waiting `sync` calls."""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from .. import _limits as limits
from .._errors import K2VError, PreconditionFailed
from . import batches, remote
from .planner import Planner, is_large
from .receipt import Receipt, short_id
from .receiver import Receiver
from .record import ItemWrite, encoded
from .session import Session
from .state import Batch
from .status import SyncError, summary_of
from .step import Step

REFUSALS_OF_CREDENTIALS = ("AccessDenied", "QuotaExceeded")
"""The error codes after which a local copy renews its credentials, because newer credentials may allow the write."""

REFUSALS_OF_ANY_ITEM = ("AccessDenied", "InsufficientStorage")
"""The error codes that apply to every item of a batch, so that splitting the batch would not help."""

PASSING_REFUSALS = ("AccessDenied", "QuotaExceeded", "InsufficientStorage", "TooManyConcurrentValues", "HeldBack")
LASTING_REFUSALS = ("EntityTooLarge", "KeyTooLong", "Undeliverable")

UNDELIVERABLE = SyncError(
    "Unavailable",
    "Undeliverable",
    "requests with this item break off while small ones pass: check the proxy's limit on the size of a body",
)


class Sender:
    def __init__(self, session: Session, receiver: Receiver) -> None:
        self._session = session
        self._disk = session.disk
        self._partition = session.partition
        self._turns = session.turns
        self._receiver = receiver
        self._planner = Planner()
        self._has_new_credentials = False
        self._has_just_broken_off = False
        self._broken_uploads: Counter[str] = Counter()
        self._last_sent_at = 0.0

    async def run(self) -> None:
        await self._session.signal.until(lambda: self._receiver.has_checked_receipt)
        while True:
            await self._session.signal.until(self._has_work)
            asked = self._disk.state.asked
            try:
                await self._work()
                self._session.report()
            except Exception as error:
                await self._session.back_off(self._session.sending, error, asked)
            await asyncio.sleep(0)

    def _has_work(self) -> bool:
        state = self._disk.state
        has_stale_error = bool(self._session.sending.last or self._turns.lost(1))
        is_needed = state.unsent > state.blocked or state.asked > state.answered or has_stale_error
        return bool(state.batch) or (self._receiver.is_ready and not state.predecessor and is_needed)

    async def _work(self) -> None:
        state = self._disk.state
        if state.batch:
            await self._learn_outcome(state.batch)
        elif state.unsent > state.blocked:
            await self._send()
        else:
            self._finish()

    def _finish(self) -> None:
        """Clears the sender's errors and completes waiting `sync` calls, once every edit is confirmed or rejected.

        Restarts the watch if a `sync` call was made after the current watch started.
        """
        self._has_new_credentials = False
        self._turns.forget(self._turns.lost(1))
        self._session.sending.clear()
        self._session.report()

        with self._disk.step() as step:
            if self._receiver.asked > step.state.answered:
                step.state.answered = self._receiver.asked
                step.state.answered_rank = self._session.rank
        if step.state.asked > step.state.answered:
            self._receiver.restart()

    async def _send(self) -> None:
        with self._disk.step() as step:
            prepared = self._prepare(step)
        if not prepared:
            # All unsent items are held back at another device's request.
            await asyncio.sleep(limits.COPY_BATCH_DELAY)
            return

        batch, writes = prepared
        self._receiver.has_skipped = False
        try:
            stamp = await remote.write_batch(self._partition, writes)
        except PreconditionFailed as error:
            self._record_contention(batch, [failed.sort_key for failed in error.failed])
        except K2VError as error:
            if not (refusal := _refusal_in(error)):
                self._has_just_broken_off = error.status is None
                raise
            self._refused(batch, refusal)
            await remote.renew_suspect_credentials(self._partition)
        else:
            self._confirmed(batch, stamp)
            if len(writes) < limits.COPY_BATCH_ITEMS_MAX:
                await self._let_keystrokes_gather()
        self._session.sending.clear()

    def _prepare(self, step: Step) -> tuple[Batch, list[ItemWrite]] | None:
        turns = self._turns
        turns.forget([key for key in turns.lost(1) if not step.record(key).differs])
        records = self._planner.choose(step, turns.held())
        if not records and not turns.must_ask:
            return None
        turns.must_ask = False

        batch, writes = batches.prepare(step, records)
        keys = {write.key for write in writes}
        receipt = batches.receipt_for(step, batch.id, keys, self._partition._caller.node_time())

        last_round = time.monotonic() - self._last_sent_at
        self._last_sent_at = time.monotonic()
        if wants := [key for key in turns.lost(limits.COPY_LOSSES_TO_ASK) if key not in keys]:
            wait = min(max(last_round * limits.COPY_TURN_ROUNDS, limits.COPY_TURN_MIN), limits.COPY_TURN_MAX)
            receipt = replace(receipt, wants=wants[: limits.COPY_RECEIPT_WANTS_MAX], wait_ms=int(wait * 1000))
        return batch, [*writes, _receipt_write(step, batch, receipt)]

    async def _let_keystrokes_gather(self) -> None:
        def is_sync_waiting() -> bool:
            return self._disk.state.asked > self._disk.state.answered

        await self._session.signal.until(is_sync_waiting, limits.COPY_BATCH_DELAY * (0.5 + random.random()))

    def _confirmed(self, batch: Batch, stamp: str) -> None:
        self._session.is_write_denied = False
        with self._ending() as step:
            keys = [write.key for write in batches.confirm(step, batch, stamp)]
        self._turns.forget(keys)
        for key in keys:
            del self._broken_uploads[key]

    def _record_contention(self, batch: Batch, changed: list[str]) -> None:
        with self._ending() as step:
            batches.abandon(step, batch)
            step.state.contended = changed
        self._turns.lose([key for key in changed if key != step.state.receipt])

    def _refused(self, batch: Batch, refusal: SyncError) -> None:
        with self._ending() if self._receiver.has_skipped else self._disk.step() as step:
            writes = batches.abandon(step, batch)
            if refusal.code in REFUSALS_OF_CREDENTIALS and self._renew_credentials():
                return
            if refusal.code == "AccessDenied":
                self._session.is_write_denied = True

            records = [step.record(write.key) for write in writes]
            if len(self._planner.units_of(records)) > 1 and refusal.code not in REFUSALS_OF_ANY_ITEM:
                self._planner.split(records)
            else:
                self._give_up(step, writes, refusal)

    def _give_up(self, step: Step, writes: list[ItemWrite], refusal: SyncError) -> None:
        """Marks the `writes` of a batch that cannot be split as rejected, unless they can be sent in parts."""
        is_too_large = refusal.code in ("EntityTooLarge", UNDELIVERABLE.code)
        if is_too_large and self._planner.send_in_parts([step.record(write.key) for write in writes]):
            return
        for write in writes:
            self._mark_refused(step, write, refusal)

    def _renew_credentials(self) -> bool:
        """Marks the credentials for renewal after a rejected batch, and returns whether they will be renewed.

        Does so only once until all edits are confirmed or rejected.
        """
        if self._has_new_credentials:
            return False
        self._has_new_credentials = True
        return self._partition._caller.credentials.suspect()

    def _mark_refused(self, step: Step, write: ItemWrite, refusal: SyncError) -> None:
        record = step.record(write.key)
        is_still_wanted = record.differs and record.next_values() == write.values
        if not is_still_wanted:
            return

        larger = self._planner.take_larger(step, record) if refusal.code == "QuotaExceeded" else []
        for key in (record.key, *larger):
            step.refuse(key, refusal)
        self._turns.forget([record.key, *larger])

    async def _learn_outcome(self, batch: Batch) -> None:
        """Determines whether a batch whose response was lost has been applied, and confirms or abandons the batch.

        Tries to cancel the batch first, and then reads the device's receipt item, which names the last applied batch.
        """
        has_broken_off_alone = self._has_just_broken_off
        self._has_just_broken_off = False
        await self._cancel(batch)
        receipt, stamp = await remote.read_receipt(self._partition, self._disk.state.receipt)

        with self._ending() as step:
            if batches.notice_copy(step, receipt, self._disk.last_edit_at_open, stamp):
                return
            lost = batches.end_by_receipt(step, batch, receipt, stamp, self._partition._caller.node_time())
            records = [step.record(write.key) for write in lost]
            if len(self._planner.units_of(records)) > 1:
                self._planner.split(records)
            elif has_broken_off_alone and is_large(*records):
                self._count_broken_upload(step, lost)

    async def _cancel(self, batch: Batch) -> None:
        """Overwrites the device's receipt item, so that a delayed request for `batch` fails its ETag condition.

        A rejected cancellation is not an error. The batch may then still be applied later.
        """
        with self._disk.step(writes=False) as step:
            cancellation = batches.receipt_for(step, "", (), self._partition._caller.node_time())
        cancellation = replace(cancellation, cancels=short_id(batch.id))
        try:
            await remote.write_batch(self._partition, [_receipt_write(step, batch, cancellation)])
        except K2VError as error:
            if not isinstance(error, PreconditionFailed) and not _refusal_in(error):
                raise

    def _count_broken_upload(self, step: Step, writes: list[ItemWrite]) -> None:
        # The cancellation got through, so the network works. Reset the backoff, so that other items are not delayed
        # further.
        self._session.sending.clear()
        self._broken_uploads[writes[0].key] += 1
        if self._broken_uploads[writes[0].key] >= limits.COPY_BROKEN_UPLOADS_MAX:
            self._give_up(step, writes, UNDELIVERABLE)

    @contextmanager
    def _ending(self) -> Iterator[Step]:
        """Opens the SQLite transaction that records the result of a batch.

        Also rewinds the cursor and restarts the watch, so that the receiver fetches the changes that it skipped during
        the batch.
        """
        with self._disk.step() as step:
            step.state.position.rewind()
            yield step
        self._receiver.restart()


def _receipt_write(step: Step, batch: Batch, receipt: Receipt) -> ItemWrite:
    return ItemWrite(step.state.receipt, [encoded(receipt.encode())], None, batch.receipt_etag)


def _refusal_in(error: K2VError) -> SyncError | None:
    # A 413 response from a proxy has no K2V error code.
    code = "EntityTooLarge" if error.status == 413 else error.code
    return replace(summary_of(error), code=code) if code in PASSING_REFUSALS + LASTING_REFUSALS else None

"""The life of a batch in the file: prepared, then confirmed, abandoned, or doubtful for a while."""

import os
from collections.abc import Collection
from dataclasses import replace

from .. import _limits as limits
from .._items import Item
from .receipt import Receipt, new_receipt_key
from .record import ABSENT, ItemWrite, Record, etag_of
from .state import Batch
from .step import Step


def prepare(step: Step, records: list[Record]) -> tuple[Batch, list[ItemWrite]]:
    """A batch is on the disk before it is sent."""
    state = step.state
    assert not state.batch

    writes = [record.next_write() for record in records]
    for record in records:
        step.store(record, replace(record, is_sent=True, maybe_sent=[]))

    state.batches += 1
    state.batch = Batch(os.urandom(8).hex(), state.receipt_etag)
    state.position.before_batch = state.position.cursor
    step.save_writes(state.batch, writes)
    return state.batch, writes


def receipt_for(step: Step, batch_id: str, keys: Collection[str], now: float) -> Receipt:
    """The receipt of a batch that writes these items."""
    oldest = step.oldest_unsent(len(keys) + limits.COPY_RECEIPT_LEFT_MAX)
    left = [since for key, since in oldest if key not in keys][: limits.COPY_RECEIPT_LEFT_MAX]
    return Receipt(batch_id, step.state.batches, int(now), step.state.instances, left)


def confirm(step: Step, batch: Batch, stamp: str) -> list[ItemWrite]:
    """The batch was applied, as an answer with this stamp has shown. The next watch must carry that."""
    is_in_flight = batch == step.state.batch
    writes = _remove(step, batch)
    for write in writes:
        record = step.record(write.key)
        confirmed = record.confirmed(write)
        step.store(record, replace(confirmed, is_sent=False) if is_in_flight else confirmed)
        step.forget_refusal(write.key)

    step.state.position.stamps.append(stamp)
    return writes


def abandon(step: Step, batch: Batch, *, may_be_applied: bool = False) -> list[ItemWrite]:
    """Makes the items of the batch in flight ordinary unsent ones again."""
    writes = _remove(step, batch)
    for write in writes:
        record = step.record(write.key)
        step.store(record, replace(record, is_sent=False, maybe_sent=write.values if may_be_applied else []))
    return writes


def end_by_receipt(step: Step, batch: Batch, receipt: Item, stamp: str, now: float) -> list[ItemWrite]:
    """Ends the batch in flight by the receipt, read after cancelling. Returns the writes that were not applied.

    `now` is the nodes' time, by which requests expire. The device's clock may be set at any moment.
    """
    if Receipt.of(receipt).batch == batch.id:
        confirm(step, batch, stamp)
        return []

    was_removed = not receipt and batch.receipt_etag != ABSENT
    writes = abandon(step, batch, may_be_applied=was_removed)
    if etag_of(receipt) == batch.receipt_etag:
        step.state.doubtful.append(replace(batch, doubtful_until=now + limits.COPY_BATCH_LIFE))
        step.save_writes(batch, writes)
    return writes


def review_doubtful(step: Step, receipt: Item, stamp: str, now: float) -> bool:
    """Ends the doubts that the receipt decides. Returns whether one of these batches has been applied."""
    applied = Receipt.of(receipt).batch
    doubtful = list(step.state.doubtful)
    for batch in doubtful:
        if batch.id == applied:
            confirm(step, batch, stamp)
        elif etag_of(receipt) != batch.receipt_etag or now > batch.doubtful_until:
            _remove(step, batch)
    return any(batch.id == applied for batch in doubtful)


def notice_restore(step: Step, receipt: Item | None, stamp: str | None = None) -> bool:
    """A receipt that counts more batches than the file does shows that the file is from a backup."""
    state = step.state
    if Receipt.of(receipt).number <= state.batches:
        return False

    if state.batch:
        state.position.rewind()
        abandon(step, state.batch)
    for batch in list(state.doubtful):
        _remove(step, batch)

    # The device that made the backup may still be in use, so it keeps its receipt.
    state.predecessor = Receipt.of(receipt)
    state.receipt = new_receipt_key()
    state.receipt_etag = ABSENT
    if stamp:
        state.position.stamps.append(stamp)
    return True


def _remove(step: Step, batch: Batch) -> list[ItemWrite]:
    if batch == step.state.batch:
        step.state.batch = None
    else:
        step.state.doubtful.remove(batch)
    return step.take_writes(batch)

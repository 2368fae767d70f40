"""Records the lifecycle of a batch of edits in the local copy's file.

A batch is prepared, and then confirmed or abandoned. An abandoned batch stays *doubtful* while a delayed request could
still apply it.
"""

import os
from collections.abc import Collection
from dataclasses import replace

from .. import _limits as limits
from .._items import Item
from .history import note_replacement
from .receipt import Receipt, new_receipt_key
from .record import ABSENT, ItemWrite, Record, etag_of
from .state import Batch, State
from .step import HELD_BACK, Step


def prepare(step: Step, records: list[Record]) -> tuple[Batch, list[ItemWrite]]:
    """Saves the next writes of `records` as the batch in flight, and returns the batch and its writes.

    The batch is saved before it is sent, so that its result can be determined after a crash.
    """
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
    """Builds the receipt that is sent with the batch `batch_id`, which writes the items `keys`.

    The receipt records on the server that the batch was applied, and lists the oldest items that remain unsent.
    """
    oldest = step.oldest_unsent(len(keys) + limits.COPY_RECEIPT_LEFT_MAX)
    left = [since for key, since in oldest if key not in keys][: limits.COPY_RECEIPT_LEFT_MAX]
    return Receipt(batch_id, step.state.batches, int(now), step.state.instances, left)


def confirm(step: Step, batch: Batch, stamp: str) -> list[ItemWrite]:
    """Records that the server has applied `batch`, and returns the batch's writes.

    `stamp` is the history stamp of the confirming response. It is saved for the next watch request, so that the server
    can detect if it later loses the batch.
    """
    is_in_flight = batch == step.state.batch
    writes = _remove(step, batch)
    for write in writes:
        record = step.record(write.key)
        note_replacement(step, record)
        confirmed = record.confirmed(write)
        step.store(record, replace(confirmed, is_sent=False) if is_in_flight else confirmed)
        step.forget_refusal(write.key)
        if record.group:
            step.retry(HELD_BACK.code)

    if is_in_flight:
        step.state.receipt_number = step.state.batches
    step.state.position.stamps.append(stamp)
    return writes


def abandon(step: Step, batch: Batch, *, may_be_applied: bool = False) -> list[ItemWrite]:
    """Discards the batch in flight, so that its items count as unsent edits again. Returns the batch's writes.

    With `may_be_applied`, each record remembers the sent value in `maybe_sent`.
    """
    writes = _remove(step, batch)
    for write in writes:
        record = step.record(write.key)
        step.store(record, replace(record, is_sent=False, maybe_sent=write.values if may_be_applied else []))
    return writes


def end_by_receipt(step: Step, batch: Batch, receipt: Item, stamp: str, now: float) -> list[ItemWrite]:
    """Resolves the batch in flight using the device's `receipt` item, read after an attempt to cancel the batch.

    Confirms the batch if the receipt names it, and otherwise abandons it. If the receipt's ETag is unchanged, a delayed
    request could still apply the batch, so it is kept in `State.doubtful`. Returns the writes that were not confirmed.

    `now` is the cluster time, by which requests expire. The device's clock is not used, because it may be changed at
    any moment.
    """
    if Receipt.of(receipt).batch == batch.id:
        confirm(step, batch, stamp)
        return []

    was_removed = not receipt and batch.receipt_etag != ABSENT
    writes = abandon(step, batch, may_be_applied=was_removed)
    for write in writes:
        record = step.record(write.key)
        step.store(record, replace(record, was_tried=True))

    if etag_of(receipt) == batch.receipt_etag:
        step.state.doubtful.append(replace(batch, doubtful_until=now + limits.COPY_BATCH_LIFE))
        step.save_writes(batch, writes)
    return writes


def review_doubtful(step: Step, receipt: Item, stamp: str, now: float) -> bool:
    """Checks the abandoned batches that a delayed request could still apply against the device's current `receipt`
    item.

    Confirms the batch that the receipt names, and drops batches that can no longer be applied. Returns whether a batch
    was confirmed.
    """
    if not is_foreign(step.state, receipt):
        step.state.receipt_number = max(step.state.receipt_number, Receipt.of(receipt).number)

    applied = Receipt.of(receipt).batch
    doubtful = list(step.state.doubtful)
    for batch in doubtful:
        if batch.id == applied:
            confirm(step, batch, stamp)
        elif etag_of(receipt) != batch.receipt_etag or now > batch.doubtful_until:
            _remove(step, batch)
    return any(batch.id == applied for batch in doubtful)


def is_foreign(state: State, item: Item | None) -> bool:
    """Returns whether another copy of this file has written the device's receipt `item`.

    Such a copy may be the original of a backup, or another device. All copies write the receipt on the condition that
    it is unchanged, so only one of them can continue from the receipt that they had in common.
    """
    receipt = Receipt.of(item)
    pending = [batch for batch in (state.batch, *state.doubtful) if batch]
    is_pending = receipt.number <= state.batches and any(receipt.names(batch.id) for batch in pending)
    return receipt.number > state.receipt_number and not is_pending


def is_removed(state: State, item: Item | None) -> bool:
    return not item and state.receipt_etag != ABSENT


def notice_copy(step: Step, receipt: Item | None, last_edit: int, stamp: str | None = None) -> bool:
    """Detects from the device's `receipt` item whether the file was restored or copied, and returns true if so.

    The local copy then discards its pending batches, and switches to a new receipt key. `last_edit` is the file's last
    edit when it was opened.
    """
    state = step.state
    if not is_foreign(state, receipt):
        state.receipt_number = max(state.receipt_number, Receipt.of(receipt).number)
        return False

    if state.batch:
        state.position.rewind()
        abandon(step, state.batch)
    for batch in list(state.doubtful):
        _remove(step, batch)

    # The other copy may still be in use, so leave the old receipt to it.
    _inherit(step, Receipt.of(receipt), last_edit)
    state.receipt = new_receipt_key()
    state.receipt_etag = ABSENT
    if stamp:
        state.position.stamps.append(stamp)
    return True


def notice_removal(step: Step, receipt: Item | None) -> None:
    """Detects that the device's `receipt` item was removed. Another copy of the file may have used it before."""
    state = step.state
    if is_removed(state, receipt):
        state.receipt_etag = ABSENT
        if state.unsent and not state.predecessor:
            _inherit(step, Receipt(), state.last_edit)


def end_inheritance(step: Step) -> None:
    """Forgets the predecessor once the local copy has caught up, and holds back the edits that it may still send."""
    if not (predecessor := step.state.predecessor):
        return
    step.state.predecessor = None
    for record in step.unsent_records():
        if record.is_inherited:
            is_in_doubt = record.is_in_doubt or predecessor.number > 0
            step.store(record, replace(record, is_inherited=False, is_in_doubt=is_in_doubt))


def _inherit(step: Step, predecessor: Receipt, last_edit: int) -> None:
    step.state.predecessor = predecessor
    # An item's `since` is the number after that of the edit that made the item unsent.
    last_since = predecessor.last_shared_edit(step.state.instances, last_edit) + 1
    for record in step.unsent_records():
        step.store(record, replace(record, is_inherited=record.since <= last_since))


def _remove(step: Step, batch: Batch) -> list[ItemWrite]:
    if batch == step.state.batch:
        step.state.batch = None
    else:
        step.state.doubtful.remove(batch)
    return step.take_writes(batch)
